/** Policies: settings for many queues by their names. Which queues one matches is shown before it is saved. */

import { call, get, path } from '../../api.js';
import { typedNumber, writeJson } from '../../exact.js';
import { count } from '../../format.js';
import { html, useEffect, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { t, word } from '../../text.js';
import { Act, Dialog, Field, Remove, parseObject } from '../../ui/widgets/dialog.js';
import { QueueLink } from '../../ui/widgets/links.js';
import { Empty, Head, Pending, Tabs, tableText } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';

const APPLY_TO = ['queues', 'classic_queues', 'quorum_queues', 'streams', 'exchanges', 'all'];

/** Definitions to begin with. @type {() => [string, Record<string, unknown>][]} */
const EXAMPLES = () => [
  [t('Limit the length'), { 'max-length': 100000, overflow: 'reject-publish' }],
  [t('Keep dead letters'), { 'dead-letter-exchange': '', 'dead-letter-routing-key': 'dead' }],
  [t('Expire messages'), { 'message-ttl': 86400000 }],
  [t('Try again later'), { 'delivery-limit': 5, 'delayed-retry-type': 'failed', 'delayed-retry-min': 1000 }],
];

/** Those that an operator policy cannot have. @type {typeof EXAMPLES} */
const FEDERATION = () => [
  [t('Federate from all upstreams'), { 'federation-upstream-set': 'all' }],
  [t('Federate from one upstream'), { 'federation-upstream': 'east' }],
  [t('Federate from matching upstreams'), { 'federation-upstream-pattern': '^east' }],
];

/** Stands for settings that are not written yet: the names say already what the policy matches. */
const ANY = { 'max-length-bytes': 1 };

/** Which queues a policy would match. @param {{vhost: string, policy: any}} props */
function Preview({ vhost, policy }) {
  const [state, setState] = useState(/** @type {{rows?: any[], problem?: string}} */ ({}));
  const asked = writeJson([vhost, policy]);
  useEffect(() => {
    let isOld = false;
    const timer = setTimeout(async () => {
      try {
        const definition = parseObject(policy.definition, t('Definition'));
        if (!policy.pattern) return setState({});
        const rows = await call('POST', path('policy-preview', vhost), { ...policy, definition: Object.keys(definition).length ? definition : ANY });
        return isOld || setState({ rows });
      } catch (problem) {
        return isOld || setState({ problem: /** @type {Error} */ (problem).message });
      }
    }, 300);
    return () => { isOld = true; clearTimeout(timer); };
  }, [asked]);
  const { rows, problem } = state;
  if (problem) return html`<p class="bad" role="alert">${problem}</p>`;
  if (!rows) return html`<p class="soft">${t('The queues that it matches are shown here.')}</p>`;
  const winning = rows.filter((row) => row.applies);
  const others = rows.filter((row) => !row.applies);
  const names = (/** @type {any[]} */ some) => some.slice(0, 10).map(({ name }, at) => html`${at > 0 && ', '}<${QueueLink} vhost=${vhost} name=${name} />`);
  return html`
    <div class="state" role="status"><div>
      <p><strong>${t('Applies to {n} queue|Applies to {n} queues', { n: winning.length })}</strong> ${names(winning)}${winning.length > 10 && ' …'}</p>
      ${others.length > 0 && html`<p>${t('{n} more has a policy of higher priority:|{n} more have a policy of higher priority:', { n: others.length })} ${names(others)}</p>`}
    </div></div>`;
}

/** @param {{policy: any, isOperator: boolean, first: string, onClose: () => void}} props */
function Edit({ policy, isOperator, first, onClose }) {
  const vhosts = useVhosts();
  const [vhost, setVhost] = useState(policy?.vhost ?? first);
  const [name, setName] = useState(policy?.name ?? '');
  const [pattern, setPattern] = useState(policy?.pattern ?? '');
  const [applyTo, setApplyTo] = useState(policy?.['apply-to'] ?? 'queues');
  const [priority, setPriority] = useState(String(policy?.priority ?? 0));
  const [definition, setDefinition] = useState(policy ? writeJson(policy.definition, 2) : '');
  const host = vhost || vhosts[0] || '/';
  const given = { pattern, 'apply-to': applyTo, priority: typedNumber(priority) };
  const submit = () => call('PUT', path(isOperator ? 'operator-policies' : 'policies', host, name), { ...given, definition: parseObject(definition, t('Definition')) });
  return html`
    <${Dialog} title=${policy ? t('Change {name}', { name }) : isOperator ? t('Create an operator policy') : t('Create a policy')} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        ${!policy && html`<${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />`}
        ${!policy && vhosts.length > 1 && html`<${Field} label=${t('Virtual host')} value=${host} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />`}
        <${Field} label=${t('Applies to')} value=${applyTo} onInput=${setApplyTo} options=${APPLY_TO.map((one) => [one, word(one)])} />
        <${Field} label=${t('Priority')} type="number" value=${priority} onInput=${setPriority} hint=${t('The highest applies alone.')} />
      </div>
      <${Field} label=${t('Names that match')} value=${pattern} onInput=${setPattern} required placeholder="^orders\\." hint=${t('A regular expression. ^ is the beginning and $ the end.')} />
      <${Field} label=${t('Definition')} value=${definition} onInput=${setDefinition} rows=${5} required placeholder='{"max-length": 100000}' />
      <p class="row small">${[...EXAMPLES(), ...(isOperator ? [] : FEDERATION())].map(([text, example]) => html`<button type="button" class="plain" onClick=${() => setDefinition(writeJson(example, 2))}>${text}</button>`)}</p>
      <${Preview} vhost=${host} policy=${{ ...given, name, operator: isOperator, definition }} />
    <//>`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Policies({ query }) {
  const vhosts = useVhosts();
  const isOperator = query.operator === 'true';
  const [edited, setEdited] = useState(/** @type {any} */ (undefined));
  const { vhost = '' } = query;
  const of = isOperator ? 'operator-policies' : 'policies';
  const live = useLive(() => get(vhost ? path(of, vhost) : of), [vhost, of]);
  const mayChange = has(isOperator ? 'administrator' : 'policymaker');
  const rows = live.data ?? [];
  const remove = (/** @type {any} */ policy) => async () => {
    await call('DELETE', path(of, policy.vhost, policy.name));
    live.reload();
  };
  return html`
    <${Head} title=${t('Policies')} about=${t('Settings for all queues whose names match, changed at any time.')}>
      ${mayChange && html`<${Act} kind="main" onClick=${() => setEdited(null)}>${isOperator ? t('Create an operator policy') : t('Create a policy')}<//>`}
    <//>
    <${Tabs} label=${t('Policies')} of=${[
      { to: '#/policies', text: t('Policies'), isCurrent: !isOperator },
      { to: '#/policies?operator=true', text: t('Operator policies'), isCurrent: isOperator },
    ]} />
    <div class="row"><${VhostChoice} vhosts=${vhosts} value=${vhost} /></div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('There are none yet.')}>${isOperator ? t('They set bounds that other policies cannot pass.') : t('One policy can limit, expire or dead-letter the messages of many queues.')}<//>` : html`
      <${Table} label=${t('Policies')} rows=${rows}
        tone=${(/** @type {any} */ row) => (row.name === query.name ? 'chosen' : '')} columns=${columns([
        { name: t('Name'), kind: 'name', cell: (row) => row.name },
        vhostColumn(vhosts),
        { name: t('Names that match'), cell: (row) => html`<code>${row.pattern}</code>` },
        { name: t('Applies to'), kind: 'wide', cell: (row) => word(row['apply-to']) },
        { name: t('Definition'), cell: (row) => html`<code>${tableText(row.definition)}</code>` },
        { name: t('Priority'), kind: 'number wide', cell: (row) => count(row.priority) },
        mayChange && { name: '', kind: 'tight', cell: (row) => html`
            <div class="row">
              <${Act} kind="plain" label=${t('Change {name}', { name: row.name })} onClick=${() => setEdited(row)}>${t('Change')}<//>
              <${Remove} title=${t('Delete {name}', { name: row.name })} name=${row.name} onSubmit=${remove(row)}>
                ${t('Queues that it matches lose its settings at once. If another policy then applies, its limits can remove messages.')}
              <//>
            </div>` },
      ])} />`}
    ${edited !== undefined && html`<${Edit} policy=${edited} isOperator=${isOperator} first=${vhost} onClose=${() => { setEdited(undefined); live.reload(); }} />`}`;
}
