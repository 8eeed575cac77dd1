/** The ACLs of Kafka, and which of them decides a request. */

import { refine } from '../../address.js';
import { getList, path } from '../../api.js';
import { html, onValue } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { t } from '../../text.js';
import { AclTable, AddAcl } from '../../ui/acls.js';
import { VhostChoice, useVhosts } from '../../ui/vhosts.js';
import { Empty, Head, Pending } from '../../ui/widgets/parts.js';
import { Pages } from '../../ui/widgets/table.js';
import { May } from './users.js';

function CheckPermission() {
  const { data } = useLive(() => getList('users', { columns: 'name' }), [], { once: true });
  return data && html`<${May} users=${data.map((/** @type {any} */ user) => user.name)} first="" act="read topic" />`;
}

/** @param {import('../../pages.js').PageProps} props */
export function AclsPage({ query }) {
  const vhosts = useVhosts();
  const { vhost = '', name, page = '1', sort, sort_reverse } = query;
  const at = vhost ? path('acls', vhost) : 'acls';
  const live = useLive(() => getList(at, { name, page, sort, sort_reverse }), [query], { keeps: true });
  return html`
    <${Head} title=${t('Kafka ACLs')}
      about=${t('A denial beats an allowance. Where no ACL applies, the permissions of the user decide.')}>
      <${AddAcl} kind="main" first=${{ vhost }} />
    <//>
    <div class="row">
      <input type="search" aria-label=${t('Resource contains')} placeholder=${t('Resource contains')}
        value=${name ?? ''} onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />`
      : !live.data.items.length ? html`<${Empty} title=${t('There is no ACL that you may see here.')} />` : html`
        <${AclTable} rows=${live.data.items} query=${query} isOld=${live.isOld} />
        <${Pages} of=${live.data} />`}
    ${has('administrator') && html`<${CheckPermission} />`}`;
}
