/** All pages: the first part of their address, their name in the menu, and who sees them. */

import { has } from './store.js';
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
 */

/**
 * @typedef {object} Group
 * @property {import('./ui/widgets/icon.js').IconName} name Also the name of its icon.
 * @property {() => string} title
 * @property {PageEntry[]} pages
 * @property {boolean} [isFolded] Whether it is folded until the user unfolds it.
 */

/** @type {PageEntry} */
export const OVERVIEW = {
  at: '', title: () => t('Overview'), load: async () => (await import('./pages/overview.js')).Overview,
};

/** @type {Group[]} */
export const GROUPS = [
  { name: 'queues', title: () => t('Messaging'), pages: [
    { at: 'queues', title: () => t('Queues'),
      load: async () => (await import('./pages/queues/queues.js')).Queues },
    { at: 'exchanges', title: () => t('Exchanges'),
      load: async () => (await import('./pages/exchanges.js')).Exchanges },
    { at: 'dead-letters', title: () => t('Dead letters'),
      load: async () => (await import('./pages/queues/dead_letters.js')).DeadLetters },
    { at: 'scheduled', title: () => t('Scheduled'),
      load: async () => (await import('./pages/queues/scheduled.js')).Scheduled },
  ] },
  { name: 'topics', title: () => t('Streaming'), pages: [
    { at: 'topics', title: () => t('Topics'),
      load: async () => (await import('./pages/topics/topics.js')).Topics },
    { at: 'consumer-groups', title: () => t('Consumer groups'),
      load: async () => (await import('./pages/topics/consumer_groups.js')).ConsumerGroups },
    { at: 'subjects', title: () => t('Schema registry'),
      load: async () => (await import('./pages/topics/subjects.js')).Subjects },
    { at: 'streams', title: () => t('Streams'),
      load: async () => (await import('./pages/queues/streams.js')).Streams },
  ] },
  { name: 'clients', title: () => t('Clients'), pages: [
    { at: 'connections', title: () => t('Connections'),
      load: async () => (await import('./pages/connections.js')).Connections },
    { at: 'channels', title: () => t('Channels'),
      load: async () => (await import('./pages/channels.js')).Channels },
    { at: 'mqtt', title: () => 'MQTT',
      load: async () => (await import('./pages/mqtt/mqtt.js')).Mqtt },
  ] },
  { name: 'access', title: () => t('Access'), isFolded: true, pages: [
    { at: 'users', title: () => t('Users'), needs: 'administrator',
      load: async () => (await import('./pages/admin/users.js')).Users },
    { at: 'acls', title: () => t('Kafka ACLs'),
      load: async () => (await import('./pages/admin/acls.js')).AclsPage },
    { at: 'vhosts', title: () => t('Virtual hosts'),
      load: async () => (await import('./pages/admin/vhosts.js')).Vhosts },
    { at: 'audit', title: () => t('Audit log'), needs: 'administrator',
      load: async () => (await import('./pages/admin/audit.js')).Audit },
  ] },
  { name: 'configuration', title: () => t('Configuration'), isFolded: true, pages: [
    { at: 'policies', title: () => t('Policies'),
      load: async () => (await import('./pages/admin/policies.js')).Policies },
    { at: 'schemas', title: () => t('Schemas'),
      load: async () => (await import('./pages/admin/schemas.js')).Schemas },
    { at: 'links', title: () => t('Links'), needs: ['monitoring', 'policymaker'],
      load: async () => (await import('./pages/links/links.js')).Links },
    { at: 'databases', title: () => t('Databases'), needs: 'monitoring',
      load: async () => (await import('./pages/admin/databases.js')).Databases },
    { at: 'parameters', title: () => t('Parameters'), needs: 'policymaker',
      load: async () => (await import('./pages/admin/parameters.js')).Parameters },
    { at: 'definitions', title: () => t('Definitions'), needs: 'administrator',
      load: async () => (await import('./pages/admin/definitions.js')).Definitions },
    { at: 'settings', title: () => t('Settings'),
      load: async () => (await import('./pages/admin/settings.js')).Settings },
  ] },
  { name: 'operations', title: () => t('Operations'), isFolded: true, pages: [
    { at: 'nodes', title: () => t('Node'), needs: 'monitoring',
      load: async () => (await import('./pages/admin/node.js')).Node },
    { at: 'cluster', title: () => t('Cluster'), needs: 'monitoring',
      load: async () => (await import('./pages/admin/cluster.js')).Cluster },
    { at: 'events', title: () => t('Events'), needs: 'monitoring',
      load: async () => (await import('./pages/admin/events.js')).Events },
    { at: 'backups', title: () => t('Backups and keys'), needs: 'monitoring',
      load: async () => (await import('./pages/admin/backups.js')).Backups },
  ] },
];

export const PAGES = [OVERVIEW, ...GROUPS.flatMap((group) => group.pages)];

/** Whether the user has a tag that the page needs. @param {PageEntry} page */
export const isOffered = ({ needs }) => !needs || [needs].flat().some(has);

/** The page of an address; the first one where there is none. @param {string} [at] */
export function pageOf(at = '') {
  return PAGES.find((page) => page.at === at) ?? OVERVIEW;
}
