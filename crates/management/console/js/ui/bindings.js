/** Bindings as a table, and forms to add and remove them. */

import { call, exchangeInPath, path } from '../api.js';
import { html, useState } from '../html.js';
import { t } from '../text.js';
import { Act, Dialog, Field, Remove, parseObject } from './widgets/dialog.js';
import { ExchangeLink, QueueLink, exchangeName } from './widgets/links.js';
import { NameField } from './names.js';
import { Table, argumentsColumn, columns } from './widgets/table.js';

/** The path of all bindings between the ends of one. @param {any} binding */
function between({ vhost, source, destination, destination_type: type }) {
  const isQueue = type === 'queue';
  return path('bindings', vhost, 'e', exchangeInPath(source), isQueue ? 'q' : 'e', isQueue ? destination : exchangeInPath(destination));
}

/** Adds a binding to what `fixed` names. @param {{vhost: string, fixed: any, onClose: () => void}} props */
function Bind({ vhost, fixed, onClose }) {
  const [other, setOther] = useState('');
  const [type, setType] = useState('queue');
  const [key, setKey] = useState('');
  const [more, setMore] = useState('');
  const isFrom = fixed.source !== undefined;
  const submit = () => {
    const ends = isFrom ? { source: fixed.source, destination: other, destination_type: type } : { ...fixed, source: other };
    return call('POST', between({ vhost, ...ends }), { routing_key: key, arguments: parseObject(more, t('Arguments')) });
  };
  return html`
    <${Dialog} title=${t('Add a binding')} action=${t('Bind')} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        ${isFrom && html`<${Field} label=${t('To')} value=${type} onInput=${setType} options=${[['queue', t('a queue')], ['exchange', t('an exchange')]]} />`}
        <${NameField} kind=${isFrom && type === 'queue' ? 'queues' : 'exchanges'} vhost=${vhost}
          label=${isFrom ? t('Its name') : t('From exchange')} value=${other} onInput=${setOther} required autofocus />
      </div>
      <${Field} label=${t('Routing key')} value=${key} onInput=${setKey} hint=${t('In topic exchanges * stands for one word and # for any number.')} />
      <${Field} label=${t('Arguments')} value=${more} onInput=${setMore} rows=${2} placeholder='{"x-match": "all"}' />
    <//>`;
}

/**
 * @param {object} props
 * @param {string} props.vhost
 * @param {string} [props.from] The exchange whose bindings these are,
 * @param {string} [props.to] or the queue or exchange to which they lead.
 * @param {'queue' | 'exchange'} [props.kind] What `to` is.
 * @param {any[]} props.bindings
 * @param {() => void} props.reload
 * @param {(binding: any) => boolean} [props.isChosen]
 */
export function Bindings({ vhost, from, to, kind = 'queue', bindings, reload, isChosen }) {
  const [isAdding, setAdding] = useState(false);
  const fixed = from === undefined ? { destination: to, destination_type: kind } : { source: from };
  const unbind = (/** @type {any} */ binding) => async () => {
    await call('DELETE', `${between(binding)}/${path(binding.properties_key)}`);
    reload();
  };
  const end = (/** @type {any} */ { destination, destination_type: type }) => (type === 'queue'
    ? html`<${QueueLink} vhost=${vhost} name=${destination} />`
    : html`<${ExchangeLink} vhost=${vhost} name=${destination} /> <span class="soft small">${t('exchange')}</span>`);
  // Every queue is bound to the default exchange by its name, and that cannot be changed.
  const shown = from === undefined ? bindings.filter(({ source }) => source) : bindings;
  return html`
    ${shown.length ? html`
      <${Table} label=${t('Bindings')} rows=${shown} tone=${(/** @type {any} */ binding) => (isChosen?.(binding) ? 'chosen' : '')}
        id=${(/** @type {any} */ { source, destination, destination_type: type, properties_key: key }) => JSON.stringify([source, type, destination, key])}
        columns=${columns([
          from === undefined
            ? { name: t('From exchange'), kind: 'name', cell: ({ source }) => html`<${ExchangeLink} vhost=${vhost} name=${source} />` }
            : { name: t('To'), kind: 'name', cell: end },
          { name: t('Routing key'), cell: (binding) => html`<code>${binding.routing_key}</code>` },
          argumentsColumn(),
          { name: '', kind: 'tight', cell: (binding) => binding.source && html`
              <${Remove} action=${t('Remove')} title=${t('Remove the binding with key {key}', { key: binding.routing_key })}
                name=${binding.destination} onSubmit=${unbind(binding)}>
                ${t('{exchange} sends it no more messages with this key.', { exchange: exchangeName(binding.source) })}
              <//>` },
        ])} />` : html`
      <p class="soft">${from === undefined ? t('None: messages come only by its name, through the default exchange.') : t('None: messages that are published here go nowhere.')}</p>`}
    ${from !== '' && html`<p><${Act} onClick=${() => setAdding(true)}>${t('Add a binding')}<//></p>`}
    ${isAdding && html`<${Bind} vhost=${vhost} fixed=${fixed} onClose=${() => { setAdding(false); reload(); }} />`}`;
}
