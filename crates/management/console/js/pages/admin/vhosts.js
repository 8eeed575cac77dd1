/** Virtual hosts: what each has, its limits, and the protection from deletion. */

import { link } from '../../address.js';
import { call, get, getList, path } from '../../api.js';
import { count, rate } from '../../format.js';
import { html, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { t, word } from '../../text.js';
import { Act, Check, Confirm, Dialog, Field } from '../../ui/widgets/dialog.js';
import { Limits, PUBLISHING_LIMITS, limitsText } from '../../ui/limits.js';
import { Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { readVhosts } from '../../ui/vhosts.js';

/** Users that are named for each. */
const NAMED_MAX = 3;

/** Creates a virtual host, or changes one. @param {{vhost: any, onClose: () => void}} props */
function Edit({ vhost, onClose }) {
  const [name, setName] = useState(vhost?.name ?? '');
  const [description, setDescription] = useState(vhost?.description ?? '');
  const [type, setType] = useState(vhost?.default_queue_type ?? 'classic');
  const [isProtected, setProtected] = useState(vhost?.protected_from_deletion ?? false);
  const submit = () => call('PUT', path('vhosts', name), {
    description, default_queue_type: type, protected_from_deletion: isProtected, tags: vhost?.tags ?? [] });
  return html`
    <${Dialog} title=${vhost ? t('Change {name}', { name }) : t('Create a virtual host')} action=${vhost ? t('Save') : t('Create')} onSubmit=${submit} onClose=${onClose}>
      ${!vhost && html`<${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus hint=${t('You get all permissions in it.')} />`}
      <${Field} label=${t('Description')} value=${description} onInput=${setDescription} />
      <${Field} label=${t('Queues without a type are')} value=${type} onInput=${setType} options=${['classic', 'quorum', 'stream'].map((one) => [one, word(one)])} />
      <${Check} label=${t('Protected from deletion')} checked=${isProtected} onChange=${setProtected} />
    <//>`;
}

export function Vhosts() {
  const [open, setOpen] = useState(/** @type {{what: string, vhost?: any}} */ ({ what: '' }));
  const isAdministrator = has('administrator');
  const live = useLive(async () => {
    const [vhosts, limits, permissions] = await Promise.all([getList('vhosts'), get('vhost-limits'), isAdministrator ? get('permissions') : []]);
    const of = new Map(limits.map((/** @type {any} */ row) => [row.vhost, row.value]));
    return vhosts.map((/** @type {any} */ vhost) => ({
      ...vhost, limits: of.get(vhost.name) ?? {},
      users: permissions.flatMap((/** @type {any} */ row) => (row.vhost === vhost.name ? [row.user] : [])),
    }));
  }, []);
  const close = () => {
    setOpen({ what: '' });
    live.reload();
    readVhosts();
  };
  const { what, vhost } = open;
  const act = (/** @type {string} */ next, /** @type {any} */ of) => () => setOpen({ what: next, vhost: of });
  return html`
    <${Head} title=${t('Virtual hosts')} about=${t('Each has queues, exchanges and permissions of its own.')}>
      ${isAdministrator && html`<${Act} kind="main" onClick=${act('edit', null)}>${t('Create a virtual host')}<//>`}
    <//>
    ${!live.data ? html`<${Pending} of=${live} />` : html`
      <${Table} label=${t('Virtual hosts')} rows=${live.data} id="name" columns=${columns([
        { name: t('Name'), kind: 'name', cell: (row) => html`
            <a href=${link(['queues'], { vhost: row.name })}>${row.name}</a>
            ${row.protected_from_deletion && html` <${Tag}>${t('protected')}<//>`} ${row.tracing && html`<${Tag} tone="warn">${t('traced')}<//>`}
            <div class="soft small">${row.description}</div>` },
        { name: t('Messages'), kind: 'number', cell: (row) => count(row.messages) },
        { name: t('Published'), kind: 'number wide', cell: (row) => rate(row.message_stats?.publish_details?.rate) },
        { name: t('Delivered'), kind: 'number wide', cell: (row) => rate(row.message_stats?.deliver_get_details?.rate) },
        isAdministrator && { name: t('Users'), kind: 'wide', cell: ({ users }) => users.length
          ? html`${users.slice(0, NAMED_MAX).map((/** @type {string} */ user, /** @type {number} */ at) => html`${at > 0 && ', '}<a href=${link(['users', user])}>${user}</a>`)}
            ${users.length > NAMED_MAX && html` <span class="soft">${t('and {n} more', { n: users.length - NAMED_MAX })}</span>`}`
          : html`<span class="warn">${t('none')}</span>` },
        { name: t('Limits'), kind: 'wide', isRare: true, cell: (row) => limitsText(row.limits) },
        isAdministrator && { name: '', kind: 'tight', cell: (row) => html`
            <div class="row">
              <${Act} kind="plain" onClick=${act('edit', row)}>${t('Change')}<//>
              <${Act} kind="plain" onClick=${act('limits', row)}>${t('Limits')}<//>
              <${Act} kind="plain" disabled=${row.protected_from_deletion} onClick=${act('delete', row)}>${t('Delete')}<//>
            </div>` },
      ])} />`}
    ${what === 'edit' && html`<${Edit} vhost=${vhost} onClose=${close} />`}
    ${what === 'limits' && html`<${Limits} at=${path('vhost-limits', vhost.name)} name=${vhost.name} limits=${vhost.limits} onClose=${close}
      known=${['max-connections', 'max-queues', ...PUBLISHING_LIMITS, 'max-scheduled-messages']} />`}
    ${what === 'delete' && html`
      <${Confirm} title=${t('Delete {name}', { name: vhost.name })} action=${t('Delete')} name=${vhost.name} onClose=${close}
        onSubmit=${() => call('DELETE', path('vhosts', vhost.name))}>
        ${t('All its queues, streams and other definitions are deleted, with all messages, including scheduled and retained ones. Its connections are closed.')}
      <//>`}`;
}
