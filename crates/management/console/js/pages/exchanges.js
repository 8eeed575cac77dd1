/** The list of exchanges, or one of them. */

import { refine } from '../address.js';
import { call, escaped, exchangeInPath, get, getList, path } from '../api.js';
import { rate } from '../format.js';
import { html, onValue, useState } from '../html.js';
import { refreshNow, useLive } from '../live.js';
import { t } from '../text.js';
import { Act, Check, Dialog, Field, parseObject } from '../ui/widgets/dialog.js';
import { ExchangeLink, PolicyLink } from '../ui/widgets/links.js';
import { Empty, Head, Pending, Tag } from '../ui/widgets/parts.js';
import { ColumnChoice, Pages, SortAgain, Table, argumentsColumn, columns, useSteady } from '../ui/widgets/table.js';
import { VhostChoice, useVhosts, vhostColumn } from '../ui/vhosts.js';
import { Exchange } from './exchange.js';

/** Begins a regular expression for the names of exchanges that every virtual host does not have from its start. */
const DECLARED = '^(?!amq\\.|$).*';

/** @param {{vhosts: string[], vhost: string, onClose: () => void}} props */
function Create({ vhosts, vhost: first, onClose }) {
  const [vhost, setVhost] = useState(first || vhosts[0] || '/');
  const [name, setName] = useState('');
  const [type, setType] = useState('topic');
  const [isDurable, setDurable] = useState(true);
  const [more, setMore] = useState('');
  const types = useLive(() => get('overview', { columns: 'exchange_types' }), [], { once: true });
  const known = (types.data?.exchange_types ?? [{ name: type }]).map((/** @type {{name: string}} */ one) => [one.name, one.name]);
  const submit = () => call('PUT', path('exchanges', vhost, name), { type, durable: isDurable, arguments: parseObject(more, t('Arguments')) });
  return html`
    <${Dialog} title=${t('Create an exchange')} action=${t('Create')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />
      <div class="fields">
        ${vhosts.length > 1 && html`<${Field} label=${t('Virtual host')} value=${vhost} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />`}
        <${Field} label=${t('Type')} value=${type} onInput=${setType} options=${known} />
      </div>
      <${Check} label=${t('Durable: it survives a restart')} checked=${isDurable} onChange=${setDurable} />
      <${Field} label=${t('Arguments')} value=${more} onInput=${setMore} rows=${2} placeholder='{"alternate-exchange": "unrouted"}' />
    <//>`;
}

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const vhosts = useVhosts();
  const [isCreating, setCreating] = useState(false);
  const { vhost = '', name, own, page = '1', sort, sort_reverse } = query;
  const wanted = own ? { name: `${DECLARED}${escaped(name ?? '')}`, use_regex: true } : { name };
  const live = useLive(() => getList(vhost ? path('exchanges', vhost) : 'exchanges', { ...wanted, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ vhost: host, name: one }) => `${host}/${one}`, live.turn);
  const shown = columns([
    {
      name: t('Name'), sort: 'name', isText: true, isFixed: true, kind: 'name',
      cell: (exchange) => html`
        <${ExchangeLink} ...${exchange} />
        ${exchange.internal && html` <${Tag}>${t('internal')}<//>`}
        ${!exchange.durable && html` <${Tag}>${t('not durable')}<//>`}`,
    },
    vhostColumn(vhosts, { isSorted: true }),
    { name: t('Type'), sort: 'type', isText: true, cell: (exchange) => exchange.type },
    { name: t('In'), sort: 'message_stats.publish_in_details.rate', kind: 'number', cell: ({ message_stats: events }) => rate(events?.publish_in_details?.rate) },
    { name: t('Out'), sort: 'message_stats.publish_out_details.rate', kind: 'number', cell: ({ message_stats: events }) => rate(events?.publish_out_details?.rate) },
    { name: t('No queue'), sort: 'message_stats.unroutable_details.rate', kind: 'number wide', cell: ({ message_stats: events }) => (
      events?.unroutable_details?.rate ? html`<span class="warn">${rate(events.unroutable_details.rate)}</span>` : '–') },
    { name: t('Policy'), kind: 'wide', isRare: true, cell: ({ policy }) => (policy ? html`<${PolicyLink} name=${policy} />` : '') },
    argumentsColumn(),
  ]);
  return html`
    <${Head} title=${t('Exchanges')}>
      <${Act} kind="main" onClick=${() => setCreating(true)}>${t('Create an exchange')}<//>
    <//>
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <div class="chips" role="group" aria-label=${t('Which exchanges')}>
        ${[['', t('all')], ['true', t('not built in')]].map(([value = '', text]) => html`
          <button type="button" key=${value} aria-pressed=${value === (own ?? '')} onClick=${() => refine({ own: value, page: null })}>${text}</button>`)}
      </div>
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
      <${SortAgain} isMixed=${isMixed} />
      <${ColumnChoice} id="exchanges" columns=${shown} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('No exchange is like this.')}><a href="#/exchanges">${t('See all exchanges')}</a><//>` : html`
      <${Table} label=${t('Exchanges')} rows=${rows} query=${query} remember="exchanges" columns=${shown} tone=${tone} isOld=${live.isOld} />
      <${Pages} of=${live.data} />`}
    ${isCreating && html`<${Create} vhosts=${vhosts} vhost=${vhost} onClose=${() => { setCreating(false); refreshNow(); }} />`}`;
}

/** @param {import('../pages.js').PageProps} props */
export function Exchanges({ parts: [vhost, name], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Exchange} vhost=${vhost} name=${name === exchangeInPath('') ? '' : name} query=${query} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
