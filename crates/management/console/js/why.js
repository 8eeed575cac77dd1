/** Why a queue stands as it does, in one sentence: the first of these reasons that holds. */

import { link } from './address.js';
import { duration, rate } from './format.js';
import { html } from './html.js';
import { has } from './store.js';
import { rich, t, word } from './text.js';
import { bufferedText } from './ui/outages.js';

/** @typedef {import('./html.js').Children} Children */
/** @typedef {{tone: '' | 'warn' | 'bad', text: Children, to?: string, action?: string, isDead?: boolean}} Why `isDead`: it has dead letters. */

/**
 * What is known of a queue.
 * @typedef {object} Facts
 * @property {any} queue As the API shows one.
 * @property {any} oldest Its first message, if the user may see it.
 * @property {number} ready Without delayed messages.
 * @property {number} delayed
 * @property {number} unacknowledged
 * @property {number} arriving Messages per second.
 * @property {any} longest Its first unacknowledged message, if the user may see it.
 * @property {number} leaving Without those that a limit or their time to live removes.
 * @property {number} returned Messages per second that are delivered again.
 * @property {boolean} isGrowing
 * @property {any[]} consumers
 */

/** Programs that are named at most. */
const NAMED_MAX = 3;

/** Seconds from which an unacknowledged message is mentioned. */
const HELD_S = 60;

/** @param {Facts} facts */
const held = ({ queue }) => ({ to: link(['queues', queue.vhost, queue.name, 'unacknowledged']), action: t('See who has them') });

/** @param {Facts} facts */
const rates = ({ arriving, leaving }) => ({ arriving: rate(arriving), leaving: rate(leaving) });

/**
 * Messages that the consumers may have unacknowledged together; none without a limit.
 * @param {any[]} consumers
 */
function prefetchOf(consumers) {
  const active = consumers.filter((consumer) => consumer.active && consumer.ack_required);
  const isLimited = active.length > 0 && active.every((consumer) => consumer.prefetch_count > 0);
  return isLimited ? active.reduce((sum, consumer) => sum + consumer.prefetch_count, 0) : null;
}

/** What would help a queue that grows. @param {Facts} facts */
function advice({ arriving, leaving, consumers }) {
  const waiting = consumers.filter((consumer) => !consumer.active).length;
  if (waiting) return t('{n} more consumer waits for its turn: the queue has one active consumer at a time.|{n} more consumers wait for their turn: the queue has one active consumer at a time.', { n: waiting });
  const times = leaving > 0 ? arriving / leaving : 0;
  return times > 1.05 && times < 100
    ? t('{n} more such consumer would be enough.|{n} more such consumers would be enough.', { n: Math.ceil(consumers.length * (times - 1)) })
    : t('Look at what its consumers wait for.');
}

/** @param {Facts} facts @returns {Why | null} */
function down({ queue: { state, node, members, messages_buffered: buffered } }) {
  if (state !== 'down') return null;
  const reason = members?.length > 1
    ? t('It is down: it has no leader, which takes a majority of its replicas.')
    : t('It is down: its messages are on {node}, which cannot be reached.', { node });
  return { tone: 'bad', text: html`<strong>${reason}</strong> ${bufferedText(buffered)}`,
    ...(has('monitoring') ? { to: link(['cluster']), action: t('See the cluster') } : {}) };
}

/** What a stream or a queue is that does nothing by itself. @param {Facts} facts @returns {Why | null} */
function special({ queue: { type, state, consumers, partition_of: partitionOf } }) {
  if (type === 'stream') {
    // Kafka's consumers are not counted.
    const readers = partitionOf ? '' : t('{n} consumer reads it.|{n} consumers read it.', { n: consumers });
    return { tone: '', text: `${t('A stream: consumers read it and leave its messages there.')} ${readers}` };
  }
  if (state === 'paused') return { tone: 'warn', text: t('It is paused: it takes messages and delivers none until it is resumed.') };
  if (state === 'converting') return { tone: '', text: t('It is being converted to another type, and goes on afterwards.') };
  return null;
}

/** @param {Facts} facts @returns {Why | null} */
function empty({ queue: { messages, consumers, messages_buffered: buffered } }) {
  if (messages) return null;
  if (buffered) return { tone: 'warn', text: bufferedText(buffered) };
  return consumers
    ? { tone: '', text: t('It is empty: consumers keep up.') }
    : { tone: '', text: t('It is empty, and has no consumer.') };
}

/** Whether messages of MQTT stay in a queue without a consumer. Those for a group of subscribers need one. @param {string} name */
export const isOfMqtt = (name) => /^mqtt-(retained$|wills$|subscription-(?!\$share\/))/.test(name);

/** Queues in which MQTT has messages for devices that are away, and messages that stay. @param {Facts} facts @returns {Why | null} */
function ofMqtt({ queue: { name, vhost, consumers }, ready: n }) {
  if (consumers) return null;
  if (name === 'mqtt-retained') return { tone: '', text: t('Retained messages of MQTT stay here.'), to: link(['mqtt', 'topics'], { vhost }), action: t('See their topics') };
  if (name === 'mqtt-wills') return { tone: '', text: t('Wills of MQTT clients stay here until they are published.') };
  const client = /^mqtt-subscription-(?!\$share\/)(.+)qos[012]$/s.exec(name)?.[1];
  if (client === undefined) return null;
  const text = t('{n} message waits for an MQTT client that is away.|{n} messages wait for an MQTT client that is away.', { n });
  return { tone: '', text, to: link(['mqtt', 'clients', vhost, client]), action: t('See the client') };
}

/** @param {Facts} facts @returns {Why | null} */
function unconsumed({ queue, oldest, ready }) {
  if (queue.consumers || !ready) return null;
  const { 'x-last-death-reason': reason, 'x-last-death-queue': from, 'x-death': deaths = [] } = oldest?.properties?.headers ?? {};
  // One that died in this queue has come back, and is alive again.
  if (from && deaths.every((/** @type {any} */ death) => death.queue !== queue.name)) {
    const origin = html`<a href=${link(['queues', queue.vhost, from])}>${from}</a>`;
    return { tone: 'warn', isDead: true, text: rich('{count} The first one was {reason} in {queue}.', {
      count: html`<strong>${t('{n} dead letter waits here.|{n} dead letters wait here.', { n: ready })}</strong>`, reason: word(reason), queue: origin }) };
  }
  return { tone: 'bad', text: rich('{reason} {advice}', {
    reason: html`<strong>${t('No consumers: {n} message is waiting.|No consumers: {n} messages are waiting.', { n: ready })}</strong>`,
    advice: t('Start the consumer, or see when it left.') }),
    ...(has('monitoring') ? { to: link(['events'], { filter: queue.name }), action: t('See who came and went') } : {}) };
}

/** @param {Facts} facts @returns {Why | null} */
function failing({ queue, ready, delayed, returned, leaving }) {
  if (!ready && delayed) {
    return { tone: '', text: t('{n} message failed and waits for its next try.|{n} messages failed and wait for their next try.', { n: delayed }) };
  }
  if (returned <= leaving) return null;
  return { tone: 'bad', to: link(['queues', queue.vhost, queue.name, 'messages']), action: t('See the first messages'), text: html`
    <strong>${t('Consumers return messages: {returned} are redelivered and {leaving} acknowledged.', { returned: rate(returned), leaving: leaving ? rate(leaving) : t('none') })}</strong>
    ${' '}${t('They may fail at the first message again and again: their logs say why.')}` };
}

/** @param {Facts} facts @returns {Why | null} */
function busy(facts) {
  const { ready, unacknowledged, leaving, isGrowing, consumers } = facts;
  const prefetch = prefetchOf(consumers);
  if (!ready || prefetch === null || unacknowledged < prefetch) return null;
  const reason = leaving
    ? t('Consumers are too slow: {arriving} arrive and {leaving} are done.', rates(facts))
    : t('Consumers have stopped: they acknowledge nothing.');
  const names = [...new Set(consumers.map(({ channel_details: { client, user } }) => client || user))].slice(0, NAMED_MAX).join(', ');
  const full = t('They have {n} message, as many as their prefetch allows.|They have {n} messages, as many as their prefetch allows.', { n: unacknowledged });
  if (leaving && !isGrowing) return null;
  return { tone: 'bad', text: html`<strong>${reason}</strong> ${full}${' '}
    ${leaving ? advice(facts) : t('Restart {names}, or close the connection: then the messages return to the queue.', { names })}`, ...held(facts) };
}

/** @param {Facts} facts @returns {Why | null} */
function holding(facts) {
  const { longest, unacknowledged: n } = facts;
  if (!n || !longest || longest.seconds_ago < HELD_S) return null;
  const reason = t('{name} has held a message for {time}.', { name: longest.client || longest.user, time: duration(longest.seconds_ago) });
  return { tone: 'warn', text: html`<strong>${reason}</strong> ${t('{n} message is not acknowledged.|{n} messages are not acknowledged.', { n })}`, ...held(facts) };
}

/** A queue that removes messages itself: that keeps it short, whatever its consumers do. @param {Facts} facts @returns {Why | null} */
function removing(facts) {
  const { queue, arriving, leaving } = facts;
  const { max_length: full, expired, delivery_limit: failed, are_dead_lettered: areKept } = queue.delay?.removal_rate ?? {};
  const causes = [
    full > 0 && t('It is at its length limit, which removes {rate}.', { rate: rate(full) }),
    expired > 0 && t('Messages expire in it: {rate}.', { rate: rate(expired) }),
    failed > 0 && t('Messages reach its delivery limit: {rate}.', { rate: rate(failed) }),
  ].filter(Boolean);
  if (!causes.length) return null;
  const other = ofMqtt(facts) ?? failing(facts) ?? (leaving ? null : busy(facts)) ?? holding(facts);
  const slow = queue.consumers && leaving && arriving > leaving ? `${t('Consumers are too slow: {arriving} arrive and {leaving} are done.', rates(facts))} ${advice(facts)}` : '';
  const rest = other?.text ?? (queue.consumers ? slow : t('It has no consumer.'));
  return { ...other, tone: areKept && other?.tone !== 'bad' ? 'warn' : 'bad',
    text: html`<strong>${causes.join(' ')}</strong> ${areKept ? t('They are dead-lettered.') : t('They are dropped.')} ${rest}` };
}

/** @param {Facts} facts @returns {Why | null} */
function growing(facts) {
  const { ready, leaving, isGrowing } = facts;
  if (!ready) return null;
  if (isGrowing) return { tone: 'bad', text: html`<strong>${t('It grows: {arriving} arrive and {leaving} leave.', rates(facts))}</strong> ${advice(facts)}` };
  if (leaving) return null;
  const guess = t('They may wait for something else, or be blocked.');
  return { tone: 'bad', text: html`<strong>${t('Its consumers take nothing.')}</strong> ${guess}`, ...held(facts) };
}

/** @param {Facts} facts @returns {Why} */
function shrinking(facts) {
  const { queue, ready, unacknowledged } = facts;
  if (!ready) return { tone: '', text: t('Consumers work on its last {n} message.|Consumers work on its last {n} messages.', { n: unacknowledged }), ...held(facts) };
  const seconds = queue.delay?.empty_in_seconds;
  return { tone: '', text: seconds === null || seconds === undefined
    ? t('It keeps its length: as many messages leave as arrive.')
    : t('It gets shorter, and is empty in {time} if this goes on.', { time: duration(seconds) }) };
}

/**
 * @param {any} queue As the API shows one.
 * @param {any} oldest Its first message, if that is known.
 * @param {any} [longest] Its first unacknowledged message, if that is known.
 * @returns {Why}
 */
export function why(queue, oldest, longest) {
  const { delay, message_stats: events, messages_delayed: delayed = 0 } = queue;
  const { max_length: full = 0, expired = 0, delivery_limit: failed = 0 } = delay?.removal_rate ?? {};
  const finished = (delay?.departure_rate['5s'] ?? 0) - full - expired - failed;
  const facts = {
    queue, oldest, longest, delayed,
    ready: queue.messages_ready - delayed,
    unacknowledged: queue.messages_unacknowledged,
    arriving: delay?.arrival_rate['5s'] ?? 0,
    // Rates are rounded, so their difference may not be 0 where it should be.
    leaving: finished > 0.001 ? finished : 0,
    returned: events?.redeliver_details?.rate ?? 0,
    isGrowing: delay?.is_growing ?? false,
    consumers: queue.consumer_details ?? [],
  };
  return down(facts) ?? special(facts) ?? removing(facts) ?? empty(facts) ?? ofMqtt(facts) ?? unconsumed(facts) ?? failing(facts)
    ?? busy(facts) ?? (facts.isGrowing && facts.leaving ? growing(facts) : null) ?? holding(facts) ?? growing(facts) ?? shrinking(facts);
}
