/** Topic permissions: with which routing keys a user may publish to a topic exchange, and bind to it. */

import { call, exchangeInPath, get, path } from '../api.js';
import { html, useState } from '../html.js';
import { useLive } from '../live.js';
import { t } from '../text.js';
import { Act, Dialog, Field, Remove } from './widgets/dialog.js';
import { ExchangeLink } from './widgets/links.js';
import { NameField } from './names.js';
import { Pending } from './widgets/parts.js';
import { Table, columns } from './widgets/table.js';
import { useVhosts } from './vhosts.js';

/** @param {{user: string, row: any, onClose: () => void}} props */
function Edit({ user, row, onClose }) {
  const vhosts = useVhosts();
  const [vhost, setVhost] = useState(row?.vhost ?? '');
  const [exchange, setExchange] = useState(row?.exchange ?? 'amq.topic');
  const [write, setWrite] = useState(row?.write ?? '.*');
  const [read, setRead] = useState(row?.read ?? '.*');
  const host = vhost || vhosts[0] || '/';
  const submit = () => call('PUT', path('topic-permissions', host, user), { exchange, write, read });
  return html`
    <${Dialog} title=${t('Routing keys of {name}', { name: user })} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        <${Field} label=${t('Virtual host')} value=${host} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />
        <${NameField} kind="exchanges" vhost=${host} label=${t('Topic exchange')} value=${exchange} onInput=${setExchange} required />
      </div>
      <${Field} label=${t('Publish with keys')} value=${write} onInput=${setWrite} />
      <${Field} label=${t('Bind with keys')} value=${read} onInput=${setRead}
        hint=${t('Regular expressions of routing keys. {username} and {vhost} stand for the user\'s.', { username: '{username}', vhost: '{vhost}' })} />
    <//>`;
}

/** @param {{user: string}} props */
export function TopicPermissions({ user }) {
  const [edited, setEdited] = useState(/** @type {any} */ (undefined));
  const live = useLive(() => get(path('users', user, 'topic-permissions')), [user]);
  const rows = live.data ?? [];
  const remove = (/** @type {any} */ { vhost, exchange }) => async () => {
    await call('DELETE', path('topic-permissions', vhost, user, exchangeInPath(exchange)));
    live.reload();
  };
  return html`
    <section class="stack">
      <h2>${t('Routing keys')}</h2>
      ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
        <p class="soft">${t('Any key may be used with the topic exchanges that are permitted above.')}</p>` : html`
        <${Table} label=${t('Routing keys')} rows=${rows} id=${(/** @type {any} */ row) => `${row.vhost}/${row.exchange}`} columns=${columns([
          { name: t('Virtual host'), cell: (row) => row.vhost },
          { name: t('Topic exchange'), cell: (row) => html`<${ExchangeLink} vhost=${row.vhost} name=${row.exchange} />` },
          { name: t('Publish with keys'), cell: (row) => html`<code>${row.write}</code>` },
          { name: t('Bind with keys'), cell: (row) => html`<code>${row.read}</code>` },
          { name: '', kind: 'tight', cell: (row) => html`
              <div class="row">
                <${Act} kind="plain" label=${t('Change {name}', { name: row.exchange })} onClick=${() => setEdited(row)}>${t('Change')}<//>
                <${Remove} action=${t('Remove')} title=${t('Remove the limits for {name}', { name: row.exchange })} name=${row.exchange} onSubmit=${remove(row)}>
                  ${t('The user may then use any routing key there.')}
                <//>
              </div>` },
        ])} />`}
      <p><${Act} onClick=${() => setEdited(null)}>${t('Limit routing keys')}<//></p>
      ${edited !== undefined && html`<${Edit} user=${user} row=${edited} onClose=${() => { setEdited(undefined); live.reload(); }} />`}
    </section>`;
}
