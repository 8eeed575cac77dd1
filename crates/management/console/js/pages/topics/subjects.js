/** The subjects of the schema registry, or one of them with its versions and their differences. */

import { link, refine } from '../../address.js';
import { get, getList, path } from '../../api.js';
import { count } from '../../format.js';
import { html, onValue } from '../../html.js';
import { useLive } from '../../live.js';
import { rich, t } from '../../text.js';
import { REGISTERED_FORMS } from '../../ui/messages/message.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { Field } from '../../ui/widgets/dialog.js';
import { TopicLink } from '../../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Pages, Table, columns } from '../../ui/widgets/table.js';

/** @param {any} subject */
const topicOf = ({ vhost, topic }) => (topic ? html`<${TopicLink} vhost=${vhost} name=${topic} />` : '');

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const vhosts = useVhosts();
  const { vhost = '', name, page = '1', sort, sort_reverse } = query;
  const at = vhost ? path('subjects', vhost) : 'subjects';
  const live = useLive(() => getList(at, { name, page, sort, sort_reverse }), [query], { keeps: true });
  const url = new URL(vhost ? path('api', 'registry', vhost) : 'registry', location.href).href;
  return html`
    <${Head} title=${t('Schema registry')} about=${t('A subject holds the versions of one schema.')} />
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !live.data.items.length ? html`
      <${Empty} title=${t('No subject is here.')}>
        ${rich('Producers register their schemas at {url}.', { url: html`<code class="long">${url}</code>` })}
      <//>` : html`
      <${Table} label=${t('Subjects')} rows=${live.data.items} query=${query} isOld=${live.isOld} columns=${columns([
        { name: t('Subject'), sort: 'name', isText: true, kind: 'name', cell: (row) => html`
            <a href=${link(['subjects', row.vhost, row.name])}>${row.name}</a>
            ${row.deleted && html` <${Tag}>${t('deleted')}<//>`}` },
        vhostColumn(vhosts, { isSorted: true }),
        { name: t('Type'), sort: 'type', isText: true, cell: (row) => REGISTERED_FORMS[row.type] },
        { name: t('Topic'), kind: 'wide', isRare: true, cell: topicOf },
        { name: t('Compatibility'), kind: 'wide', cell: (row) => row.compatibility },
        { name: t('Versions'), sort: 'versions', kind: 'number', cell: (row) => count(row.versions) },
      ])} />
      <${Pages} of=${live.data} />`}`;
}

/** @param {{vhost: string, at: string, version: string}} props */
function Version({ vhost, at, version }) {
  const live = useLive(() => get(`${at}/${path('versions', version)}`), [at, version], { once: true });
  if (!live.data) return html`<${Pending} of=${live} />`;
  const { id, schema, references } = live.data;
  const links = references.map((/** @type {any} */ one) => html`
    <div><a href=${link(['subjects', vhost, one.subject], { version: one.version })}>${one.name}</a></div>`);
  return html`
    <pre class="payload" tabindex="0">${schema}</pre>
    <${Facts} of=${[[t('Schema id'), id], [t('References'), links.length ? links : '']]} />`;
}

/** @param {{reader: number, writer: number, problem: string | null}} props */
function Verdict({ reader, writer, problem }) {
  return problem
    ? html`<p class="warn long">
        ${t('Version {reader} cannot read the data of version {writer}: {problem}', { reader, writer, problem })}
      </p>`
    : html`<p>${t('Version {reader} can read the data of version {writer}.', { reader, writer })}</p>`;
}

/** @param {{at: string, from: string, to: string}} props */
function Differences({ at, from, to }) {
  const live = useLive(() => get(`${at}/differences`, { from, to }), [at, from, to], { once: true });
  if (!live.data) return html`<${Pending} of=${live} />`;
  const line = (/** @type {any} */ { change, text }) => (
    change === 'added' ? html`<ins>+ ${text}</ins>`
      : change === 'removed' ? html`<del>- ${text}</del>` : html`<span>${`  ${text}`}</span>`);
  return html`
    <pre class="payload differences" tabindex="0">${live.data.lines.map(line)}</pre>
    <${Verdict} reader=${to} writer=${from} problem=${live.data.backward_problem} />
    <${Verdict} reader=${from} writer=${to} problem=${live.data.forward_problem} />`;
}

/** @param {{vhost: string, name: string, query: Record<string, string>}} props */
function Subject({ vhost, name, query }) {
  const at = path('subjects', vhost, name);
  const live = useLive(() => Promise.all([get(at), get(`${at}/versions`)]), [at]);
  const head = html`<${Head} title=${name} path=${html`<a href="#/subjects">${t('Schema registry')}</a>`} />`;
  if (!live.data) return html`${head}<${Pending} of=${live} />`;
  const [subject, versions] = live.data;
  /** @type {[string, string][]} */
  const options = versions.toReversed().map((/** @type {any} */ { version, deleted }) => (
    [String(version), deleted ? `${version} (${t('deleted')})` : String(version)]));
  const version = query.version ?? String(subject.latest_version ?? options[0]?.[0]);
  const others = options.filter(([one]) => one !== version);
  const from = query.from ?? (others.find(([one]) => Number(one) < Number(version)) ?? others[0])?.[0];
  return html`
    ${head}
    <${Figures} of=${[
      [t('Type'), REGISTERED_FORMS[subject.type]], [t('Versions'), count(subject.versions)],
      [t('Compatibility'), subject.compatibility],
    ]} />
    <div class="columns">
      <section class="stack">
        <h2>${t('Definition')}</h2>
        <${Field} label=${t('Version')} value=${version} options=${options}
          onInput=${(/** @type {string} */ chosen) => refine({ version: chosen, from: null })} />
        <${Version} vhost=${vhost} at=${at} version=${version} />
      </section>
      ${from && html`
        <section class="stack">
          <h2>${t('Differences')}</h2>
          <${Field} label=${t('Compared with')} value=${from} options=${others}
            onInput=${(/** @type {string} */ chosen) => refine({ version, from: chosen })} />
          <${Differences} at=${at} from=${from} to=${version} />
        </section>`}
    </div>
    <${Facts} of=${[
      [t('Virtual host'), vhost], [t('Topic'), topicOf(subject)], [t('Mode'), subject.mode],
      [t('Rule'), subject.rule && html`<a href=${link(['schemas'], { vhost })}>${subject.rule}</a>`],
    ]} />`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Subjects({ parts: [vhost, name], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Subject} vhost=${vhost} name=${name} query=${query} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
