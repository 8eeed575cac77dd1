/** The form of a shovel or an upstream. Common keys of its parameter have fields, and all others are kept as JSON. */

import { call, getIfAllowed, path } from '../../api.js';
import { typedNumber, writeJson } from '../../exact.js';
import { html, useState } from '../../html.js';
import { t } from '../../text.js';
import { useVhosts } from '../../ui/vhosts.js';
import { Dialog, Field, parseObject } from '../../ui/widgets/dialog.js';

export const SHOVEL = 'shovel';
export const UPSTREAM = 'federation-upstream';

/** The API's path of the parameter of a link. @param {{component: string, vhost: string, name: string}} of */
export const parameterPath = ({ component, vhost, name }) => path('parameters', component, vhost, name);

/**
 * @typedef {object} Key
 * @property {string} key
 * @property {string} label
 * @property {'uris' | 'number'} [kind] A text unless given.
 * @property {string} [hint]
 * @property {string} [placeholder]
 * @property {[string, string][]} [options]
 */

/** @param {string} prefetch Its key. @returns {Key[]} */
const transferKeys = (prefetch) => [
  { key: 'ack-mode', label: t('Remove at the source'), options: [
    ['', t('once confirmed')], ['on-publish', t('once sent (may lose messages)')], ['no-ack', t('at once (may lose messages)')]] },
  { key: prefetch, label: t('Prefetch'), kind: 'number', placeholder: '1000' },
];

/** @type {[string, string][]} */
const PROTOCOLS = [['', 'AMQP 0-9-1'], ['amqp10', 'AMQP 1.0']];

/** The lines of a form with these values. @param {string} component @param {Record<string, unknown>} values @returns {Key[][]} */
const linesOf = (component, values) => (component === SHOVEL ? [
  [{ key: 'src-uri', label: t('Source URI'), kind: 'uris', placeholder: 'amqp://', hint: t('amqp:// is this virtual host. Separate several URIs with spaces.') }],
  [{ key: 'src-protocol', label: t('Source protocol'), options: PROTOCOLS }],
  values['src-protocol'] === 'amqp10' ? [{ key: 'src-address', label: t('Source address') }]
    : [{ key: 'src-queue', label: t('Source queue') }, { key: 'src-exchange', label: t('Or source exchange') }, { key: 'src-exchange-key', label: t('Binding key') }],
  [{ key: 'dest-uri', label: t('Destination URI'), kind: 'uris', placeholder: 'amqps://user:password@west.example' }],
  [{ key: 'dest-protocol', label: t('Destination protocol'), options: PROTOCOLS }],
  values['dest-protocol'] === 'amqp10' ? [{ key: 'dest-address', label: t('Destination address') }]
    : [{ key: 'dest-queue', label: t('Destination queue') }, { key: 'dest-exchange', label: t('Or destination exchange') }, { key: 'dest-exchange-key', label: t('Routing key'), placeholder: t('unchanged') }],
  transferKeys('src-prefetch-count'),
] : [
  [{ key: 'uri', label: t('Source URI'), kind: 'uris', placeholder: 'amqps://user:password@east.example', hint: t('Separate several URIs with spaces.') }],
  [
    { key: 'exchange', label: t('Source exchange'), placeholder: t('the same name') },
    { key: 'queue', label: t('Source queue'), placeholder: t('the same name') },
    { key: 'max-hops', label: t('Hops at most'), kind: 'number', placeholder: '1' },
  ],
  transferKeys('prefetch-count'),
]);

/** The text of a field; empty for a value that it cannot hold, such as an empty name. @param {Key} field @param {unknown} value */
function textOf({ kind, options }, value) {
  if (kind === 'number') return typeof value === 'number' ? String(value) : '';
  if (kind === 'uris' && Array.isArray(value)) return value.join(' ');
  return typeof value === 'string' && (!options || options.some(([known]) => known === value)) ? value : '';
}

/** @param {Key} field @param {string} text */
function valueOf({ kind }, text) {
  if (kind !== 'uris') return kind === 'number' ? typedNumber(text) : text;
  const uris = text.trim().split(/\s+/);
  return uris.length > 1 ? uris : uris[0];
}

/**
 * @param {object} props
 * @param {{component: string, vhost: string, name?: string, value?: Record<string, unknown>}} props.parameter A new one has no name.
 * @param {() => void} props.onClose
 */
export function Edit({ parameter, onClose }) {
  const { component, value: stored = {} } = parameter;
  const isNew = parameter.name === undefined;
  const first = Object.fromEntries(linesOf(component, stored).flat().map((field) => [field.key, textOf(field, stored[field.key])]));
  const rest = Object.entries(stored).filter(([key, value]) => !first[key] && !(key === 'ack-mode' && value === 'on-confirm'));
  const vhosts = useVhosts();
  const [chosen, setVhost] = useState(parameter.vhost);
  const [name, setName] = useState(parameter.name ?? '');
  const [texts, setTexts] = useState(first);
  const lines = linesOf(component, texts);
  const [others, setOthers] = useState(rest.length ? writeJson(Object.fromEntries(rest), 2) : '');
  const vhost = chosen || vhosts[0] || '/';
  const submit = async () => {
    // Tools compare the parameter with their own, so a default that was written out stays.
    const value = { ...(stored['ack-mode'] === 'on-confirm' && { 'ack-mode': 'on-confirm' }), ...parseObject(others, t('Other keys')) };
    for (const field of lines.flat()) {
      const text = texts[field.key];
      if (text) value[field.key] = text === first[field.key] ? stored[field.key] : valueOf(field, text);
    }
    const to = parameterPath({ component, vhost, name });
    if (isNew && await getIfAllowed(to, { columns: 'name' })) throw new Error(t('{name} exists already.', { name }));
    await call('PUT', to, { value });
  };
  const input = (/** @type {Key} */ { key, kind, ...field }) => html`
    <${Field} key=${key} ...${field} value=${texts[key] ?? ''} required=${kind === 'uris'} ...${kind === 'number' && { type: 'number' }}
      onInput=${(/** @type {string} */ text) => setTexts((before) => ({ ...before, [key]: text }))} />`;
  const title = !isNew ? t('Change {name}', { name }) : component === SHOVEL ? t('Add a shovel') : t('Add an upstream');
  return html`
    <${Dialog} title=${title} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      ${isNew && html`
        <div class="fields">
          <${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />
          ${vhosts.length > 1 && html`<${Field} label=${t('Virtual host')} value=${vhost} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />`}
        </div>`}
      ${lines.map((line) => html`<div class="fields narrow">${line.map(input)}</div>`)}
      <${Field} label=${t('Other keys')} value=${others} onInput=${setOthers} rows=${3} placeholder='{"reconnect-delay": 5}' />
    <//>`;
}
