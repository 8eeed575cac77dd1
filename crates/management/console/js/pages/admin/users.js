/** Users, what each may do where, and the answer to "may alice write to orders?". */

import { link } from '../../address.js';
import { call, get, getList, path } from '../../api.js';
import { html, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { session } from '../../store.js';
import { t } from '../../text.js';
import { Act, Confirm, Dialog, Field, Remove } from '../../ui/widgets/dialog.js';
import { AclLink, Acls, OPERATIONS, resources } from '../../ui/acls.js';
import { Limits, PUBLISHING_LIMITS, limitsText } from '../../ui/limits.js';
import { Empty, Failure, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { TopicPermissions } from '../../ui/topics.js';
import { useVhosts } from '../../ui/vhosts.js';

/** @type {() => [string, string][]} */
const TAGS = () => [
  ['', t('none: only programs log in with it')], ['management', t('management: sees its own virtual hosts')],
  ['policymaker', t('policymaker: also changes policies there')], ['monitoring', t('monitoring: sees everything')],
  ['administrator', t('administrator: may do everything')], ['standby', t('standby: copies all data, and can demote the broker')],
];

/** Creates a user, or changes one. @param {{user: any, onClose: () => void}} props */
function Edit({ user, onClose }) {
  const [name, setName] = useState(user?.name ?? '');
  const [password, setPassword] = useState('');
  const [tag, setTag] = useState(user?.tags.join(',') ?? '');
  const submit = async () => {
    // Without another password the one that the user has now stays.
    const { password_hash, hashing_algorithm } = password || !user ? { password_hash: '', hashing_algorithm: '' } : await get(path('users', name));
    const secret = password || !user ? { password } : { password_hash, hashing_algorithm };
    return call('PUT', path('users', name), { tags: tag, ...secret });
  };
  const known = TAGS();
  const options = known.some(([value]) => value === tag) ? known : [...known, [tag, tag]];
  return html`
    <${Dialog} title=${user ? t('Change {name}', { name }) : t('Create a user')} action=${user ? t('Save') : t('Create')} onSubmit=${submit} onClose=${onClose}>
      ${!user && html`<${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />`}
      <${Field} label=${t('Password')} type="password" autocomplete="new-password" value=${password} onInput=${setPassword} required=${!user}
        hint=${user ? t('Empty: it stays as it is. Another one ends the user\'s sessions in the console.') : ''} />
      <${Field} label=${t('In this console')} value=${tag} onInput=${setTag} options=${options} />
      ${!user && html`<p class="soft small">${t('A new user may do nothing in any virtual host until you permit it.')}</p>`}
    <//>`;
}

/** @param {{user: string, permission: any, onClose: () => void}} props */
function Permit({ user, permission, onClose }) {
  const vhosts = useVhosts();
  const [vhost, setVhost] = useState(permission?.vhost ?? '');
  const [configure, setConfigure] = useState(permission?.configure ?? '.*');
  const [write, setWrite] = useState(permission?.write ?? '.*');
  const [read, setRead] = useState(permission?.read ?? '.*');
  const submit = () => call('PUT', path('permissions', vhost || vhosts[0] || '/', user), { configure, write, read });
  return html`
    <${Dialog} title=${t('Permissions of {name}', { name: user })} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Virtual host')} value=${vhost || vhosts[0]} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />
      <${Field} label=${t('Declare and delete')} value=${configure} onInput=${setConfigure} />
      <${Field} label=${t('Publish, and bind to')} value=${write} onInput=${setWrite} />
      <${Field} label=${t('Consume, and bind from')} value=${read} onInput=${setRead}
        hint=${t('Regular expressions of the names of queues and exchanges. Empty: none; .* means all.')} />
    <//>`;
}

/** @param {{users: string[], first: string, act?: string}} props `first` and `act` are chosen at first. */
export function May({ users, first, act = 'write exchange' }) {
  const vhosts = useVhosts();
  const [user, setUser] = useState(first);
  const [what, setWhat] = useState(act);
  const [host, setHost] = useState('');
  const [permission, type = ''] = what.split(' ');
  const isOfKafka = type in OPERATIONS;
  const [name, setName] = useState('');
  const [vhost, setVhost] = useState('');
  const [answer, setAnswer] = useState(/** @type {{allowed: boolean, reason: string | null, acl: any} | null} */ (null));
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const ask = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const question = { permission, type, name: type === 'cluster' ? 'kafka-cluster' : name, host: isOfKafka && host };
    try {
      setAnswer(await get(`${path('permissions', vhost || vhosts[0] || '/', user || users[0] || '')}/check`, question));
      setError(undefined);
    } catch (problem) {
      setError(/** @type {Error} */ (problem));
    }
  };
  /** @type {[string, string][]} */
  const acts = [
    ['write exchange', t('publish to exchange')], ['read queue', t('consume from queue')], ['configure queue', t('declare or delete queue')],
    ['write queue', t('bind queue')], ['configure exchange', t('declare or delete exchange')], ['read exchange', t('bind from exchange')],
  ];
  for (const [resource, title] of Object.entries(resources())) {
    OPERATIONS[resource]?.forEach((operation) => acts.push([`${operation} ${resource}`, `${title}: ${operation}`]));
  }
  const change = (/** @type {(value: string) => void} */ set) => (/** @type {string} */ value) => { set(value); setAnswer(null); };
  return html`
    <section class="stack">
      <h2>${t('Check a permission')}</h2>
      <form class="fields" onSubmit=${ask}>
        <${Field} label=${t('User')} value=${user || users[0]} onInput=${change(setUser)} options=${users.map((one) => [one, one])} />
        <${Field} label=${t('may')} value=${what} onInput=${change(setWhat)} options=${acts} />
        ${type !== 'cluster' && html`
          <${Field} label=${t('Name')} value=${name} onInput=${change(setName)} placeholder="orders" required />`}
        ${isOfKafka && html`
          <${Field} label=${t('Address')} value=${host} onInput=${change(setHost)} placeholder=${t('optional')} />`}
        ${vhosts.length > 1 && html`<${Field} label=${t('Virtual host')} value=${vhost || vhosts[0]} onInput=${change(setVhost)} options=${vhosts.map((one) => [one, one])} />`}
        <div class="field"><span>${'\u00a0'}</span><button type="submit">${t('Find out')}</button></div>
      </form>
      <${Failure} error=${error} />
      ${answer && html`
        <div class="state ${answer.allowed ? '' : 'warn'}" role="status"><p>
          ${answer.allowed ? t('Yes.') : t('No.')}${' '}
          ${answer.acl ? html`${t('This ACL decides:')} <${AclLink} acl=${answer.acl} />` : answer.reason}
          ${!answer.acl && isOfKafka && html`<br />${t('No ACL decides this.')}`}
        </p></div>`}
    </section>`;
}

/** @param {{user: any, reload: () => void}} props */
function Permissions({ user, reload }) {
  const [edited, setEdited] = useState(/** @type {any} */ (undefined));
  const clear = (/** @type {any} */ { vhost }) => async () => {
    await call('DELETE', path('permissions', vhost, user.name));
    reload();
  };
  const close = () => { setEdited(undefined); reload(); };
  const pattern = (/** @type {string} */ text) => (text ? html`<code>${text}</code>` : html`<span class="soft">${t('nothing')}</span>`);
  return html`
    <section class="stack">
    <h2>${t('Permissions')}</h2>
    ${user.permissions.length ? html`
      <${Table} label=${t('Permissions of {name}', { name: user.name })} rows=${user.permissions} id="vhost" columns=${columns([
        { name: t('Virtual host'), cell: (row) => row.vhost },
        { name: t('Configure'), cell: (row) => pattern(row.configure) },
        { name: t('Write'), cell: (row) => pattern(row.write) },
        { name: t('Read'), cell: (row) => pattern(row.read) },
        { name: '', kind: 'tight', cell: (row) => html`
            <div class="row">
              <${Act} kind="plain" label=${t('Change {name}', { name: row.vhost })} onClick=${() => setEdited(row)}>${t('Change')}<//>
              <${Remove} action=${t('Remove')} title=${t('Remove the permissions in {name}', { name: row.vhost })} name=${user.name} onSubmit=${clear(row)}>
                ${t('The user may do nothing in {vhost} any more, and programs that use it fail.', { vhost: row.vhost })}
              <//>
            </div>` },
      ])} />` : html`<p class="state warn">${t('This user may do nothing in any virtual host.')}</p>`}
    <p><${Act} onClick=${() => setEdited(null)}>${t('Add a permission')}<//></p>
    ${edited !== undefined && html`<${Permit} user=${user.name} permission=${edited} onClose=${close} />`}
    </section>`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Users({ parts: [chosen] }) {
  const [open, setOpen] = useState(/** @type {{what: string, user?: any}} */ ({ what: '' }));
  const live = useLive(async () => {
    const [users, permissions, limits] = await Promise.all([getList('users'), get('permissions'), get('user-limits')]);
    return users.map((/** @type {any} */ user) => ({
      ...user,
      tags: Array.isArray(user.tags) ? user.tags : String(user.tags).split(',').filter(Boolean),
      permissions: permissions.filter((/** @type {any} */ row) => row.user === user.name),
      limits: limits.find((/** @type {any} */ row) => row.user === user.name)?.value ?? {},
    }));
  }, []);
  /** @type {any[]} */
  const users = live.data ?? [];
  const { what, user } = open;
  const shown = users.find(({ name }) => name === chosen);
  const act = (/** @type {string} */ next, /** @type {any} */ of) => () => setOpen({ what: next, user: of });
  const close = () => { setOpen({ what: '' }); live.reload(); };
  /** In a list they are links, and above a user's page buttons. */
  const actions = (/** @type {any} */ of, isPlain = true) => html`
    <div class="row">
      <${Act} kind=${isPlain ? 'plain' : ''} onClick=${act('edit', of)}>${t('Change')}<//>
      <${Act} kind=${isPlain ? 'plain' : ''} onClick=${act('limits', of)}>${t('Limits')}<//>
      <${Act} kind=${isPlain ? 'plain' : 'danger'} disabled=${of.name === session.get()?.user} onClick=${act('delete', of)}>${t('Delete')}<//>
    </div>`;
  return html`
    <${Head} title=${chosen ?? t('Users')} path=${chosen && html`<a href="#/users">${t('Users')}</a>`} about=${shown?.tags.join(', ')}>
      ${shown && actions(shown, false)}
      ${!chosen && html`<${Act} kind="main" onClick=${act('edit', null)}>${t('Create a user')}<//>`}
    <//>
    ${!live.data ? html`<${Pending} of=${live} />` : chosen && !shown ? html`
      <${Empty} title=${t('There is no user {name}.', { name: chosen })} />` : shown ? html`
      <${Permissions} user=${shown} reload=${live.reload} />
      <${TopicPermissions} user=${shown.name} />
      <${Acls} user=${shown.name} />` : html`
      <${Table} label=${t('Users')} rows=${users} id="name" columns=${columns([
        { name: t('Name'), kind: 'name', cell: (row) => html`<a href=${link(['users', row.name])}>${row.name}</a>` },
        { name: t('Tags'), cell: (row) => row.tags.map((/** @type {string} */ tag) => html`<${Tag}>${tag}<//> `) },
        { name: t('Virtual hosts'), cell: (row) => (row.permissions.length
          ? row.permissions.map((/** @type {any} */ one) => one.vhost).join(', ') : html`<span class="warn">${t('none')}</span>`) },
        { name: t('Limits'), kind: 'wide', isRare: true, cell: (row) => limitsText(row.limits) },
        // On a phone the user's page has them.
        { name: '', kind: 'tight wide', cell: (row) => actions(row) },
      ])} />`}
    ${users.length > 0 && html`<${May} users=${users.map(({ name }) => name)} first=${shown?.name ?? ''} />`}
    ${what === 'edit' && html`<${Edit} user=${user} onClose=${close} />`}
    ${what === 'limits' && html`<${Limits} at=${path('user-limits', user.name)} name=${user.name} limits=${user.limits} onClose=${close}
      known=${['max-connections', 'max-channels', ...PUBLISHING_LIMITS]} />`}
    ${what === 'delete' && html`
      <${Confirm} title=${t('Delete {name}', { name: user.name })} action=${t('Delete')} name=${user.name} onClose=${close}
        onSubmit=${async () => { await call('DELETE', path('users', user.name)); location.hash = '#/users'; }}>
        ${t('The user\'s permissions and ACLs are deleted. Their connections are closed, and queues that end with those lose their messages.')}
      <//>`}`;
}
