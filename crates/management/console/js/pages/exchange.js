/** One exchange: its bindings as a table and a drawing, where a message would go, and what passes just now. */

import { go, link } from '../address.js';
import { call, exchangeInPath, get, path } from '../api.js';
import { html, useMemo, useState } from '../html.js';
import { useLive } from '../live.js';
import { t } from '../text.js';
import { Bindings } from '../ui/bindings.js';
import { Chart } from '../ui/charts/chart.js';
import { DeleteTopic } from '../ui/delete_topic.js';
import { Act, Confirm, Field, parseObject } from '../ui/widgets/dialog.js';
import { PolicyLink, QueueLink, exchangeName, queueAddress } from '../ui/widgets/links.js';
import { Facts, Failure, Head, Pending, tableText } from '../ui/widgets/parts.js';
import { Publish } from '../ui/messages/publish.js';
import { SAMPLES, series } from '../ui/charts/series.js';
import { Pages } from '../ui/widgets/table.js';
import { Tail } from '../ui/messages/tail.js';
import { WayBack } from '../ui/vhosts.js';

/** Bindings in a drawing; the table has the others. */
const DRAWN_MAX = 30;
const LINE = 34;

/** The page of what a binding leads to. @param {any} binding */
const addressOf = ({ vhost, destination, destination_type: type }) => (
  type === 'queue' ? queueAddress(vhost, destination) : link(['exchanges', vhost, destination]));

/** @param {string} text @param {number} most */
const cut = (text, most) => (text.length > most ? `${[...text].slice(0, most - 1).join('')}…` : text);

/** @param {{name: string, bindings: any[], isChosen: (binding: any) => boolean}} props */
function Drawing({ name, bindings: all, isChosen }) {
  const bindings = all.slice(0, DRAWN_MAX);
  const targets = [...new Map(bindings.map((binding) => [`${binding.destination_type}/${binding.destination}`, binding])).values()];
  if (!targets.length) return null;
  const height = Math.max(bindings.length, 2) * LINE + 16;
  const middle = height / 2;
  // Bindings to one target end at one place.
  const isTo = (/** @type {any} */ target) => (/** @type {any} */ { destination, destination_type: type }) =>
    destination === target.destination && type === target.destination_type;
  const sorted = targets.flatMap((target) => bindings.filter(isTo(target)));
  const y = (/** @type {number} */ at) => 24 + at * LINE;
  const yOf = new Map(targets.map((target) => {
    const places = sorted.flatMap((binding, at) => (isTo(target)(binding) ? [at] : []));
    return [target, y(places.reduce((sum, place) => sum + place, 0) / places.length)];
  }));
  const end = (/** @type {any} */ binding) => yOf.get(targets.find(isTo(binding))) ?? middle;
  return html`
    <div class="scroll" tabindex="0" role="region" aria-label=${t('Drawing')}>
    <svg class="drawing" viewBox="0 0 520 ${height}" role="group" aria-label=${t('Bindings of {name}', { name: exchangeName(name) })}>
      <text x="0" y=${middle + 4}>${cut(exchangeName(name), 15)}</text>
      ${sorted.map((binding, at) => html`
        <g class=${isChosen(binding) ? 'chosen' : ''}>
          <path d="M110 ${middle} C 140 ${middle}, 140 ${y(at)}, 170 ${y(at)} L 310 ${y(at)} C 340 ${y(at)}, 340 ${end(binding)}, 362 ${end(binding)}" />
          <text class="soft" x="172" y=${y(at) - 5}>${cut(binding.routing_key || tableText(binding.arguments), 22)}</text>
        </g>`)}
      ${targets.map((target) => html`<a href=${addressOf(target)}><text x="368" y=${(yOf.get(target) ?? 0) + 4}>${cut(target.destination, 22)}</text></a>`)}
    </svg></div>
    ${all.length > DRAWN_MAX && html`<p class="soft small">${t('The first {n} are drawn.', { n: DRAWN_MAX })}</p>`}`;
}

/**
 * Asks where a message would go, without publishing it.
 * @param {{vhost: string, name: string, onAnswer: (queues: string[] | null) => void, queues: string[] | null}} props
 */
function Route({ vhost, name, onAnswer, queues }) {
  const [key, setKey] = useState('');
  const [headers, setHeaders] = useState('');
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const ask = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    try {
      const properties = { headers: parseObject(headers, t('Headers')) };
      const answer = await call('POST', path('exchanges', vhost, exchangeInPath(name), 'route'), { routing_key: key, properties });
      onAnswer(answer.queues);
      setError(undefined);
    } catch (problem) {
      setError(/** @type {Error} */ (problem));
    }
  };
  return html`
    <section class="stack">
      <h2>${t('Where would this go?')}</h2>
      <form class="stack" onSubmit=${ask}>
        <div class="fields">
          <${Field} label=${t('Routing key')} value=${key} onInput=${setKey} />
          <${Field} label=${t('Headers')} value=${headers} onInput=${setHeaders} placeholder='{"tenant": "acme"}' />
        </div>
        <button type="submit">${t('Find out')}</button> <span class="soft small">${t('Nothing is published.')}</span>
      </form>
      <${Failure} error=${error} />
      ${queues && (queues.length
        ? html`<p role="status">${t('To {n} queue:|To {n} queues:', { n: queues.length })} ${queues.map((queue, at) => html`${at > 0 && ', '}<${QueueLink} vhost=${vhost} name=${queue} />`)}</p>`
        : html`<p class="state warn" role="status">${t('Nowhere: no binding matches, and the message would be lost.')}</p>`)}
    </section>`;
}

/** @param {{exchange: any}} props */
function Rates({ exchange: { vhost, name, message_stats: events } }) {
  const data = useMemo(() => series(`exchange ${vhost}/${name}`, [[events, 'publish_in', 'rate'], [events, 'publish_out', 'rate'], [events, 'unroutable', 'rate']]), [events]);
  return html`
    <${Chart} title=${t('Messages per second')} data=${data} lines=${[
      { label: t('published to it'), tone: 1 }, { label: t('into queues'), tone: 3 }, { label: t('found no queue'), tone: 2 }]} />`;
}

/** @param {{vhost: string, name: string, query: Record<string, string>}} props */
export function Exchange({ vhost, name, query }) {
  const [queues, setQueues] = useState(/** @type {string[] | null} */ (null));
  const [open, setOpen] = useState('');
  const at = path('exchanges', vhost, exchangeInPath(name));
  const page = query.page ?? 1;
  const readEnds = async () => {
    const [bindings, into] = await Promise.all([get(`${at}/bindings/source`, { page }), get(`${at}/bindings/destination`)]);
    return { bindings, into };
  };
  // There may be very many, which change seldom. Every queue is bound to the default exchange; that tells nothing.
  const ends = useLive(async () => (name ? readEnds() : { bindings: null, into: [] }), [at, page], { once: true, keeps: true });
  const live = useLive(() => get(at, SAMPLES), [at]);
  const close = () => { setOpen(''); live.reload(); };
  const remove = async () => {
    await call('DELETE', at);
    go('#/exchanges');
  };
  const isChosen = (/** @type {any} */ binding) => binding.destination_type === 'queue' && Boolean(queues?.includes(binding.destination));
  const isOwn = name !== '' && !name.startsWith('amq.');
  const head = html`
    <${Head} title=${exchangeName(name)} path=${html`<${WayBack} list="exchanges" title=${t('Exchanges')} vhost=${vhost} />`} about=${live.data?.type}>
      ${live.data && html`<${Act} onClick=${() => setOpen('publish')}>${t('Publish')}<//>`}
      ${live.data && isOwn && html`<${Act} kind="danger" onClick=${() => setOpen('delete')}>${t('Delete')}<//>`}
    <//>`;
  if (!live.data || !ends.data) return html`${head}<${Pending} of=${live.data ? ends : live} name=${name} />`;
  const exchange = live.data;
  const { bindings, into } = ends.data;
  const isTopic = exchange.arguments['x-super-stream'] === true;
  return html`
    ${head}
    <${Facts} of=${[
      [t('Durable'), exchange.durable ? '' : t('no: a restart deletes it')],
      [t('Internal'), exchange.internal ? t('yes: only other exchanges publish to it') : ''],
      [t('Policy'), exchange.policy && html`<${PolicyLink} name=${exchange.policy} />`], [t('Arguments'), tableText(exchange.arguments)],
    ]} />
    <div class="columns">
      <section class="stack">
        <h2>${t('Bindings')}</h2>
        ${name ? html`
          <${Drawing} name=${name} bindings=${bindings.items} isChosen=${isChosen} />
          <${Bindings} vhost=${vhost} from=${name} bindings=${bindings.items} reload=${ends.reload} isChosen=${isChosen} />
          ${bindings.page_count > 1 && html`<${Pages} of=${bindings} />`}`
          : html`<p>${t('Each message goes to the queue that its routing key names.')}</p>`}
        ${into.length > 0 && html`<h3>${t('Bound to')}</h3><${Bindings} vhost=${vhost} to=${name} kind="exchange" bindings=${into} reload=${ends.reload} />`}
      </section>
      <div class="stack">
        <${Rates} exchange=${exchange} />
        <${Route} vhost=${vhost} name=${name} queues=${queues} onAnswer=${setQueues} />
        <${Tail} vhost=${vhost} at=${`${at}/tail`} />
      </div>
    </div>
    ${open === 'publish' && html`<${Publish} vhost=${vhost} message=${{ exchange: name }} onClose=${close} />`}
    ${open === 'delete' && isTopic && html`<${DeleteTopic} vhost=${vhost} name=${name} next="#/exchanges" onClose=${() => setOpen('')} />`}
    ${open === 'delete' && !isTopic && html`
      <${Confirm} title=${t('Delete {name}', { name })} action=${t('Delete')} name=${name} onSubmit=${remove} onClose=${() => setOpen('')}>
        ${t('Its {n} binding is lost. Programs that publish to it fail.|Its {n} bindings are lost. Programs that publish to it fail.', { n: (bindings?.total_count ?? 0) + into.filter((/** @type {any} */ it) => it.source !== name).length })}
      <//>`}`;
}
