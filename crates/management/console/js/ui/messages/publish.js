/** A form to publish a message, empty or prefilled from another one. */

import { call, exchangeInPath, path } from '../../api.js';
import { writeJson } from '../../exact.js';
import { html, useState } from '../../html.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Check, Dialog, Field, parseObject } from '../widgets/dialog.js';
import { HEADERS, JsonField, PROPERTIES } from './json.js';
import { NameField } from '../names.js';

/** Headers that the broker sets. A message that is published again begins anew. */
const OF_BROKER = /^x-(death|first-death-.*|last-death-.*|delivery-count|acquired-count|stream-offset)$/;

/** @param {Record<string, any>} properties */
function ownHeaders({ headers = {} }) {
  return Object.fromEntries(Object.entries(headers).filter(([name]) => !OF_BROKER.test(name)));
}

/** @param {unknown} object */
const asJson = (object) => (object && Object.keys(object).length ? writeJson(object, 2) : '');

/**
 * @param {object} props
 * @param {string} props.vhost
 * @param {any} props.message As the API shows one; any part may be missing.
 * @param {() => void} props.onClose
 */
export function Publish({ vhost, message, onClose }) {
  const { headers: before, delivery_mode: mode, ...others } = message.properties ?? {};
  // A dead letter goes to the queue in which it died, not once more to where dead letters go.
  const died = before?.['x-last-death-queue'];
  const [exchange, setExchange] = useState(died ? '' : message.exchange ?? '');
  const [key, setKey] = useState(died ?? message.routing_key ?? '');
  const [isPersistent, setPersistent] = useState(mode !== 1);
  const [headers, setHeaders] = useState(asJson(ownHeaders(message.properties ?? {})));
  const [properties, setProperties] = useState(asJson(others));
  const [body, setBody] = useState(message.payload ?? '');
  const isBinary = message.payload_encoding === 'base64';
  const submit = async () => {
    const sent = {
      ...parseObject(properties, t('Properties')), headers: parseObject(headers, t('Headers')), delivery_mode: isPersistent ? 2 : 1,
    };
    const { routed } = await call('POST', path('exchanges', vhost, exchangeInPath(exchange), 'publish'), {
      routing_key: key, properties: sent, payload: body, payload_encoding: isBinary ? 'base64' : 'string' });
    if (!routed) throw new Error(t('No queue took it: nothing is bound to this exchange with this key.'));
    notify(t('The message is in its queues.'));
  };
  return html`
    <${Dialog} title=${t('Publish a message')} action=${t('Publish')} isReady=${!message.truncated} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        <${NameField} kind="exchanges" vhost=${vhost} label=${t('Exchange')} value=${exchange} onInput=${setExchange} hint=${t('Empty: straight to the queue that the key names.')} />
        <${Field} label=${t('Routing key')} value=${key} onInput=${setKey} />
      </div>
      <${Field} label=${isBinary ? t('Body, as base64') : t('Body')} value=${body} onInput=${setBody} rows=${7} />
      ${message.truncated && html`<p class="bad">${t('The body is too long to be edited here. Copy the message to a queue instead.')}</p>`}
      <div class="fields">
        <${JsonField} label=${t('Headers')} value=${headers} onInput=${setHeaders} rows=${3} known=${HEADERS} placeholder='{"tenant": "acme"}' />
        <${JsonField} label=${t('Properties')} value=${properties} onInput=${setProperties} rows=${3} known=${PROPERTIES} />
      </div>
      <${Check} label=${t('Persistent: it survives a restart')} checked=${isPersistent} onChange=${setPersistent} />
    <//>`;
}
