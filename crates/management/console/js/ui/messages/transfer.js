/**
 * Moves, copies, redrives and purges messages of a queue. The broker does it in steps and says after each where to go on, so it
 * can be watched and stopped. A dry run comes first, by itself: the button says how many messages it is about.
 */

import { call, path } from '../../api.js';
import { html, useEffect, useRef, useState } from '../../html.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Dialog, Field, isTyped } from '../widgets/dialog.js';
import { NameField } from '../names.js';

/** @typedef {import('../../html.js').Children} Children */
/** @typedef {'move' | 'copy' | 'redrive' | 'purge'} Verb */
/** @typedef {{messages: number, stayed: number}} Report */

/** With a rate, a call takes about so long, so that one sees how far it is. */
const CALL_SECONDS = 2;

/**
 * Does it until the end, or until `isOver` says so.
 * @param {string} vhost
 * @param {string} queue
 * @param {Verb} verb
 * @param {Record<string, unknown>} body
 * @param {(report: Report) => boolean} isOver Gets what was done so far.
 * @returns {Promise<Report>}
 */
async function transfer(vhost, queue, verb, body, isOver) {
  const all = { messages: 0, stayed: 0 };
  // Moved messages are removed, so each call may begin at the front; copies would be made twice.
  const most = body.rate && verb !== 'copy' ? Number(body.rate) * CALL_SECONDS : Infinity;
  let progress = null;
  let left = Number(body.count) || Infinity;
  let hasMore = true;
  while (hasMore && left > 0 && !isOver({ ...all })) {
    const wanted = Math.min(left, most);
    const step = await call('POST', path('queues', vhost, queue, 'messages', verb), { ...body, count: wanted === Infinity ? null : wanted, progress });
    all.messages += step.messages;
    all.stayed = progress ? all.stayed + step.stayed : Math.max(all.stayed, step.stayed);
    left -= step.messages;
    progress = step.progress;
    hasMore = progress !== null || (most < Infinity && step.messages === wanted);
  }
  return all;
}

/** @type {Record<Verb, {title: (name: string) => string, action: (n: number) => string, done: (n: number) => string}>} */
const TEXTS = {
  move: {
    title: (name) => t('Move messages of {name}', { name }),
    action: (n) => t('Move {n} message|Move {n} messages', { n }),
    done: (n) => t('{n} message was moved.|{n} messages were moved.', { n }),
  },
  copy: {
    title: (name) => t('Copy messages of {name}', { name }),
    action: (n) => t('Copy {n} message|Copy {n} messages', { n }),
    done: (n) => t('{n} message was copied.|{n} messages were copied.', { n }),
  },
  redrive: {
    title: (name) => t('Send back dead letters of {name}', { name }),
    action: (n) => t('Send {n} message back|Send {n} messages back', { n }),
    done: (n) => t('{n} message is back in its queue.|{n} messages are back in their queues.', { n }),
  },
  purge: {
    title: (name) => t('Remove messages of {name}', { name }),
    action: (n) => t('Remove {n} message|Remove {n} messages', { n }),
    done: (n) => t('{n} message was removed.|{n} messages were removed.', { n }),
  },
};

/**
 * @param {object} props
 * @param {string} props.vhost
 * @param {string} props.queue
 * @param {Verb} props.verb
 * @param {string} [props.filter]
 * @param {Children} [props.children] What to know before.
 * @param {() => void} props.onClose
 */
export function Transfer({ vhost, queue, verb, filter: given = '', children, onClose }) {
  const [filter, setFilter] = useState(given);
  const [to, setTo] = useState('');
  const [most, setMost] = useState('');
  const [rate, setRate] = useState('');
  const [typed, setTyped] = useState('');
  const [found, setFound] = useState(/** @type {Report | null} */ (null));
  const [problem, setProblem] = useState('');
  const [done, setDone] = useState(-1);
  const isStopped = useRef(false);
  const needsTarget = verb === 'move' || verb === 'copy';
  const body = {
    filter: filter ? [asFilter(filter)] : [], count: Number(most) || null, rate: Number(rate) || null, ...(needsTarget ? { to } : {}),
  };
  useEffect(() => {
    let isOld = false;
    setFound(null);
    setProblem('');
    if (needsTarget && !to) return undefined;
    // A dry run at the user's rate would take as long as the real one.
    const timer = setTimeout(() => {
      transfer(vhost, queue, verb, { ...body, rate: null, dry_run: true }, () => isOld).then(
        (report) => isOld || setFound(report), (error) => isOld || setProblem(error.message));
    }, 300);
    return () => { isOld = true; clearTimeout(timer); };
  }, [filter, to, most]);
  useEffect(() => () => { isStopped.current = true; }, []);
  const submit = async () => {
    setDone(0);
    // No more than were counted: what dies again meanwhile is not sent back for ever.
    const report = await transfer(vhost, queue, verb, { ...body, count: found?.messages }, ({ messages }) => { setDone(messages); return isStopped.current; });
    notify(TEXTS[verb].done(report.messages));
  };
  const isReady = Boolean(found?.messages) && (verb !== 'purge' || isTyped(typed, queue));
  return html`
    <${Dialog} title=${TEXTS[verb].title(queue)} action=${found ? TEXTS[verb].action(found.messages) : needsTarget && !to ? t('Choose a queue') : t('Counting …')}
      isDanger=${verb === 'purge'} isReady=${isReady} cancel=${done >= 0 ? t('Stop') : undefined} onSubmit=${submit} onClose=${onClose}>
      ${children}
      ${needsTarget && html`<${NameField} kind="queues" vhost=${vhost} label=${t('To queue')} value=${to} onInput=${setTo} required autofocus />`}
      <${Field} label=${t('Only messages that match')} value=${filter} onInput=${setFilter} placeholder="headers.tenant=acme" hint=${FilterHint()} />
      <div class="fields">
        <${Field} label=${t('At most')} type="number" value=${most} onInput=${setMost} placeholder=${t('all')} 
          hint=${verb === 'redrive' ? t('1 tries the first one: it may be rejected again.') : t('From the front of the queue.')} />
        <${Field} label=${t('Messages per second')} type="number" value=${rate} onInput=${setRate} placeholder=${t('as fast as possible')} />
      </div>
      ${problem && html`<p class="bad" role="alert">${problem}</p>`}
      ${Boolean(found?.stayed) && html`<p class="warn">${t('{n} message would stay: its queue does not exist or is full.|{n} messages would stay: their queue does not exist or is full.', { n: found?.stayed ?? 0 })}</p>`}
      ${verb === 'purge' && html`<${Field} label=${t('Type the name of the queue to confirm')} value=${typed} onInput=${setTyped} placeholder=${queue} />`}
      ${done >= 0 && html`
        <p role="status">${t('{done} of {all} done', { done, all: found?.messages ?? 0 })}</p>
        <progress value=${done} max=${found?.messages ?? 1} aria-label=${t('Progress')}></progress>`}
    <//>`;
}

/** Fields that a filter can name; other text is looked for in bodies. */
const FIELD = /^(sql:|body:|key=|headers\.|(exchange|routing_key|content_type|content_encoding|delivery_mode|priority|correlation_id|reply_to|expiration|message_id|timestamp|type|user_id|app_id|cluster_id)(=|$))/;

/** Turns typed text into a filter. @param {string} text */
export function asFilter(text) {
  const wanted = text.trim();
  return !wanted || FIELD.test(wanted) ? wanted : `body:${wanted}`;
}

/** How to write a filter. */
export function FilterHint() {
  return html`${t('A text of the body, or')} <code>key=customer-7</code>, <code>routing_key=order.paid</code>, <code>headers.tenant=acme</code>, <code>sql:retries > 3</code>`;
}
