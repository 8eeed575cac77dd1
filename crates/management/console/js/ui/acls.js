/** The ACLs of Kafka: their table, and the form that adds or changes one. */

import { link } from '../address.js';
import { call, getList, path } from '../api.js';
import { html, useState } from '../html.js';
import { refreshNow, useLive } from '../live.js';
import { t } from '../text.js';
import { visibleName } from './messages/payload.js';
import { useVhosts, vhostColumn } from './vhosts.js';
import { Act, Dialog, Field } from './widgets/dialog.js';
import { Failure, Tag } from './widgets/parts.js';
import { Table, columns } from './widgets/table.js';

/** The operations that have an effect on each kind of resource. @type {Record<string, string[]>} */
export const OPERATIONS = {
  topic: ['read', 'write', 'describe', 'create', 'alter', 'delete', 'describe_configs', 'alter_configs'],
  group: ['read', 'describe', 'delete', 'describe_configs', 'alter_configs'],
  transactional_id: ['write', 'describe'],
  cluster: ['describe', 'create', 'alter', 'delete', 'describe_configs'],
};

/** @returns {Record<string, string>} */
export const resources = () => (
  { topic: t('Topic'), group: t('Consumer group'), transactional_id: t('Transactional id'), cluster: t('Cluster') });

/** An ACL on one line, in Kafka's words. @param {any} acl */
export function aclText({ permission, principal, operation, resource, pattern, name, host }) {
  return `${permission} ${principal} ${operation} ${resource} ${name} (${pattern}, host ${host})`;
}

const NEW_ACL = {
  principal: '', permission: 'allow', resource: 'topic', operation: 'read', pattern: 'literal', name: '', host: '*',
};

/** @param {{acl: any, onClose: () => void}} props `acl`: a stored one, or the first fields of a new one. */
function Edit({ acl, onClose }) {
  const vhosts = useVhosts();
  const [form, setForm] = useState({ ...NEW_ACL, ...acl });
  const { principal, permission, resource, operation, pattern, name, host } = form;
  const vhost = form.vhost || vhosts[0] || '/';
  const field = (/** @type {string} */ key) => (
    { value: form[key], onInput: (/** @type {string} */ typed) => setForm({ ...form, [key]: typed }) });
  const setResource = (/** @type {string} */ chosen) => {
    const known = [...OPERATIONS[chosen] ?? [], 'all'];
    setForm({ ...form, resource: chosen, operation: known.includes(operation) ? operation : known[0] });
  };
  const submit = async () => {
    const named = resource !== 'cluster' && { pattern, name };
    const wanted = { principal, permission, resource, operation, host, ...named };
    // The old ACL goes last, so that a refusal changes nothing and a denial has no gap.
    const added = await call('POST', path('acls', vhost), wanted);
    if (acl.id && aclText(added) !== aclText(acl)) await call('DELETE', path('acls', vhost, acl.id));
    refreshNow();
  };
  return html`
    <${Dialog} title=${acl.id ? t('Change an ACL') : t('Add an ACL')} action=${t('Save')} onSubmit=${submit}
      onClose=${onClose}>
      <div class="fields">
        <${Field} label=${t('User')} ...${field('principal')} hint=${t('* means all.')} required autofocus />
        <${Field} label=${t('Effect')} ...${field('permission')}
          options=${[['allow', t('allow')], ['deny', t('deny')]]} />
        <${Field} label=${t('Resource')} value=${resource} onInput=${setResource}
          options=${Object.entries({ [resource]: resource, ...resources() })} />
        <${Field} label=${t('Operation')} ...${field('operation')}
          options=${[...new Set([...OPERATIONS[resource] ?? [], 'all', operation])].map((one) => [one, one])} />
        ${resource !== 'cluster' && html`
          <${Field} label=${t('Name')} ...${field('name')}
            hint=${pattern === 'literal' && t('* means all.')} required />
          <${Field} label=${t('Matches')} ...${field('pattern')}
            options=${[['literal', t('exactly this name')], ['prefixed', t('names with this prefix')]]} />`}
        <${Field} label=${t('Address')} ...${field('host')} hint=${t('* means all.')} required />
        ${!acl.id && vhosts.length > 1 && html`
          <${Field} label=${t('Virtual host')} ...${field('vhost')} value=${vhost}
            options=${vhosts.map((one) => [one, one])} />`}
      </div>
      <p class="soft">${t('A producer needs write on its topic. A consumer needs read on its topic and its group.')}</p>
    <//>`;
}

/** @param {{acl: any, onClose: () => void}} props */
function Delete({ acl, onClose }) {
  const submit = () => call('DELETE', path('acls', acl.vhost, acl.id)).then(refreshNow);
  return html`
    <${Dialog} title=${t('Delete an ACL')} action=${t('Delete')} isDanger onSubmit=${submit} onClose=${onClose}>
      <p><code class="long">${aclText(acl)}</code></p>
      <p>${t('The change also applies to open connections.')}</p>
    <//>`;
}

/** @param {{first: object, kind?: string}} props `first`: fields to begin with. */
export function AddAcl({ first, kind }) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <${Act} kind=${kind} onClick=${() => setOpen(true)}>${t('Add an ACL')}<//>
    ${isOpen && html`<${Edit} acl=${first} onClose=${() => setOpen(false)} />`}`;
}

/** @param {{rows: any[], query?: Record<string, string>, isOld?: boolean}} props With `query` it can be sorted. */
export function AclTable({ rows, query, isOld }) {
  const vhosts = useVhosts();
  const [open, setOpen] = useState(/** @type {{Form: any, acl: any} | null} */ (null));
  const id = (/** @type {any} */ acl) => `${acl.vhost}/${acl.id}`;
  return html`
    <${Table} label=${t('Kafka ACLs')} rows=${rows} id=${id} query=${query} isOld=${isOld} columns=${columns([
      { name: t('User'), sort: query && 'principal', isText: true, kind: 'name',
        cell: (acl) => visibleName(acl.principal) },
      { name: t('Operation'), cell: ({ permission, operation }) => html`
          ${permission === 'deny' ? html`<${Tag} tone="bad">${t('deny')}<//>` : html`<${Tag}>${t('allow')}<//>`}
          ${' '}${operation}` },
      { name: t('Resource'), sort: query && 'name', isText: true, cell: ({ resource, name, pattern }) => html`
          <span class="soft">${resources()[resource] ?? resource}</span> <code>${visibleName(name)}</code>
          ${pattern === 'prefixed' && html` <${Tag}>${t('prefix')}<//>`}` },
      { name: t('Address'), isRare: true, cell: ({ host }) => (host === '*' ? '' : host) },
      vhostColumn(vhosts),
      { name: '', kind: 'tight', cell: (acl) => html`
          <div class="row">
            <${Act} kind="plain" label=${t('Change {name}', { name: aclText(acl) })}
              onClick=${() => setOpen({ Form: Edit, acl })}>${t('Change')}<//>
            <${Act} kind="plain" label=${t('Delete {name}', { name: aclText(acl) })}
              onClick=${() => setOpen({ Form: Delete, acl })}>${t('Delete')}<//>
          </div>` },
    ])} />
    ${open && html`<${open.Form} acl=${open.acl} onClose=${() => setOpen(null)} />`}`;
}

/** A link to the ACLs of the same resource. @param {{acl: any}} props */
export function AclLink({ acl }) {
  return html`<a href=${link(['acls'], { vhost: acl.vhost, name: acl.name })}><code>${aclText(acl)}</code></a>`;
}

/** The ACLs that apply to a user. @param {{user: string}} props */
export function Acls({ user }) {
  const live = useLive(() => getList('acls'), []);
  const principal = `User:${user}`;
  const rows = (live.data ?? []).filter((/** @type {any} */ acl) => [principal, 'User:*'].includes(acl.principal));
  return html`
    <section class="stack">
      <h2>${t('Kafka ACLs')}</h2>
      <${Failure} error=${live.error} />
      ${rows.length > 0 && html`<${AclTable} rows=${rows} />`}
      <div><${AddAcl} first=${{ principal }} /></div>
    </section>`;
}
