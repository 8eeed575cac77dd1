/** All pages: the first part of their address, their name in the menu, and who sees them. */

import { t } from './text.js';

/**
 * @typedef {object} PageProps
 * @property {string[]} parts The address behind the page's own part.
 * @property {Record<string, string>} query
 */

/**
 * @typedef {object} PageEntry
 * @property {string} at
 * @property {() => string} title
 * @property {() => Promise<(props: PageProps) => any>} load
 * @property {string | string[]} [needs] A tag that the user needs, or several of which one is enough.
 * @property {boolean} [group] Whether it is for administration.
 */

/** @type {PageEntry[]} */
export const PAGES = [
  { at: '', title: () => t('Overview'), load: async () => (await import('./pages/overview.js')).Overview },
  { at: 'queues', title: () => t('Queues'), load: async () => (await import('./pages/queues/queues.js')).Queues },
  { at: 'dead-letters', title: () => t('Dead letters'), load: async () => (await import('./pages/queues/dead_letters.js')).DeadLetters },
  { at: 'scheduled', title: () => t('Scheduled'), load: async () => (await import('./pages/queues/scheduled.js')).Scheduled },
  { at: 'streams', title: () => t('Streams'), load: async () => (await import('./pages/queues/streams.js')).Streams },
  { at: 'topics', title: () => t('Topics'), load: async () => (await import('./pages/queues/topics.js')).Topics },
  { at: 'consumer-groups', title: () => t('Consumer groups'), load: async () => (await import('./pages/queues/consumer_groups.js')).ConsumerGroups },
  { at: 'exchanges', title: () => t('Exchanges'), load: async () => (await import('./pages/exchanges.js')).Exchanges },
  { at: 'connections', title: () => t('Connections'), load: async () => (await import('./pages/connections.js')).Connections },
  { at: 'channels', title: () => t('Channels'), load: async () => (await import('./pages/channels.js')).Channels },
  { at: 'mqtt', title: () => 'MQTT', load: async () => (await import('./pages/mqtt/mqtt.js')).Mqtt },
  { at: 'vhosts', title: () => t('Virtual hosts'), group: true, load: async () => (await import('./pages/admin/vhosts.js')).Vhosts },
  { at: 'users', title: () => t('Users'), group: true, needs: 'administrator', load: async () => (await import('./pages/admin/users.js')).Users },
  { at: 'policies', title: () => t('Policies'), group: true, load: async () => (await import('./pages/admin/policies.js')).Policies },
  { at: 'schemas', title: () => t('Schemas'), group: true, load: async () => (await import('./pages/admin/schemas.js')).Schemas },
  { at: 'links', title: () => t('Links'), group: true, needs: ['monitoring', 'policymaker'], load: async () => (await import('./pages/links/links.js')).Links },
  { at: 'databases', title: () => t('Databases'), group: true, needs: 'monitoring', load: async () => (await import('./pages/admin/databases.js')).Databases },
  { at: 'parameters', title: () => t('Parameters'), group: true, needs: 'policymaker', load: async () => (await import('./pages/admin/parameters.js')).Parameters },
  { at: 'definitions', title: () => t('Definitions'), group: true, needs: 'administrator', load: async () => (await import('./pages/admin/definitions.js')).Definitions },
  {
    at: 'backups', title: () => t('Backups and keys'), group: true, needs: 'monitoring',
    load: async () => (await import('./pages/admin/backups.js')).Backups,
  },
  { at: 'nodes', title: () => t('Node'), group: true, needs: 'monitoring', load: async () => (await import('./pages/admin/node.js')).Node },
  { at: 'cluster', title: () => t('Cluster'), group: true, needs: 'monitoring', load: async () => (await import('./pages/admin/cluster.js')).Cluster },
  { at: 'events', title: () => t('Events'), group: true, needs: 'monitoring', load: async () => (await import('./pages/admin/events.js')).Events },
  { at: 'audit', title: () => t('Audit log'), group: true, needs: 'administrator', load: async () => (await import('./pages/admin/audit.js')).Audit },
  { at: 'settings', title: () => t('Settings'), group: true, load: async () => (await import('./pages/admin/settings.js')).Settings },
];

/** The page of an address; the first one where there is none. @param {string} [at] */
export function pageOf(at = '') {
  return PAGES.find((page) => page.at === at) ?? /** @type {PageEntry} */ (PAGES[0]);
}
