/** Links to objects by their names. Names are shown as they are, whatever characters they have. */

import { link } from '../../address.js';
import { exchangeInPath } from '../../api.js';
import { html } from '../../html.js';
import { t } from '../../text.js';

/** @param {string} vhost @param {string} name @param {...string} view */
export const queueAddress = (vhost, name, ...view) => link(['queues', vhost, name, ...view]);

/**
 * @param {{vhost: string, name: string, view?: string}} props `view`: which of its pages.
 */
export function QueueLink({ vhost, name, view }) {
  return html`<a href=${queueAddress(vhost, name, ...(view ? [view] : []))}>${name}</a>`;
}

/** @param {{vhost: string, name: string}} props */
export function TopicLink({ vhost, name }) {
  return html`<a href=${link(['topics', vhost, name])}>${name}</a>`;
}

/** @param {string} name */
export const exchangeName = (name) => name || t('(default exchange)');

/** @param {string} vhost @param {string} name */
export const exchangeAddress = (vhost, name) => link(['exchanges', vhost, exchangeInPath(name)]);

/** @param {{vhost: string, name: string}} props */
export function ExchangeLink({ vhost, name }) {
  return html`<a href=${exchangeAddress(vhost, name)}>${exchangeName(name)}</a>`;
}

/** @param {{name: string}} props */
export function PolicyLink({ name }) {
  return html`<a href=${link(['policies'], { name })}>${name}</a>`;
}

/** @param {{name: string, children?: import('../../html.js').Children}} props */
export function ConnectionLink({ name, children }) {
  return html`<a href=${link(['connections', name])}>${children ?? name}</a>`;
}

/** A link to the session of an MQTT client. @param {{vhost: string, client: string}} props */
export function SessionLink({ vhost, client }) {
  return html`<a href=${link(['mqtt', 'clients', vhost, client])}>${client}</a>`;
}

/**
 * A link to a connection by what its client calls itself, with its user and address below.
 * @param {{client: string | null, user: string, connection: string, children?: import('../../html.js').Children}} props
 */
export function ClientLink({ client, user, connection, children }) {
  const [address = ''] = connection.split(' -> ');
  return html`
    <${ConnectionLink} name=${connection}>${client ?? address}<//>
    <div class="soft small">${user}${client && ` · ${address}`}${children}</div>`;
}
