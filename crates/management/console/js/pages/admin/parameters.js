/** Parameters: values that the broker keeps for tools, for everyone or for one virtual host. */

import { call, get, path } from '../../api.js';
import { readJson, writeJson } from '../../exact.js';
import { withoutPassword } from '../../format.js';
import { html, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { t } from '../../text.js';
import { Act, Dialog, Field, Remove } from '../../ui/widgets/dialog.js';
import { Empty, Head, Pending } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** Components that have pages of their own. */
const ELSEWHERE = ['kafka-acl', 'schema-registry'];

/** The API's path of a parameter. @param {any} row */
const pathOf = ({ component, vhost, name }) => (component ? path('parameters', component, vhost, name) : path('global-parameters', name));

/** A value as JSON, without the passwords of links. @param {unknown} value */
const listed = (value) => writeJson(value, 0, withoutPassword);

/** Sets a parameter for everyone, or changes any. @param {{parameter: any, onClose: () => void}} props */
function Edit({ parameter, onClose }) {
  const [name, setName] = useState(parameter?.name ?? '');
  const [text, setText] = useState(parameter ? writeJson(parameter.value, 2) : '');
  const submit = async () => {
    let value;
    try {
      value = readJson(text);
    } catch {
      throw new Error(t('The value is no JSON. A text needs quotes: {example}', { example: '"text"' }));
    }
    await call('PUT', pathOf({ ...parameter, name }), { value });
  };
  return html`
    <${Dialog} title=${parameter ? t('Change {name}', { name }) : t('Set a parameter')} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      ${!parameter && html`<${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />`}
      <${Field} label=${t('Value')} value=${text} onInput=${setText} rows=${5} required placeholder='{"key": "value"}' hint=${t('Any JSON.')} />
    <//>`;
}

export function Parameters() {
  const [edited, setEdited] = useState(/** @type {any} */ (undefined));
  const live = useLive(async () => {
    const [global, others] = await Promise.all([get('global-parameters'), get('parameters')]);
    return [...global, ...others.filter((/** @type {any} */ row) => !ELSEWHERE.includes(row.component))];
  }, []);
  const rows = live.data ?? [];
  const mayChange = (/** @type {any} */ row) => has(row.component ? 'policymaker' : 'administrator');
  const remove = (/** @type {any} */ row) => async () => {
    await call('DELETE', pathOf(row));
    live.reload();
  };
  return html`
    <${Head} title=${t('Parameters')} about=${t('Values that the broker keeps for itself and for tools. They are exported with the definitions.')}>
      ${has('administrator') && html`<${Act} kind="main" onClick=${() => setEdited(null)}>${t('Set a parameter')}<//>`}
    <//>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`<${Empty} title=${t('There are none yet.')} />` : html`
      <${Table} label=${t('Parameters')} rows=${rows} id=${pathOf} columns=${columns([
        { name: t('Name'), kind: 'name', cell: (row) => row.name },
        { name: t('Component'), kind: 'wide', cell: (row) => row.component ?? html`<span class="soft">${t('for everyone')}</span>` },
        { name: t('Virtual host'), kind: 'wide', cell: (row) => row.vhost ?? '' },
        { name: t('Value'), cell: (row) => html`<code>${listed(row.value)}</code>` },
        { name: '', kind: 'tight', cell: (row) => mayChange(row) && html`
            <div class="row">
              <${Act} kind="plain" label=${t('Change {name}', { name: row.name })} onClick=${() => setEdited(row)}>${t('Change')}<//>
              <${Remove} title=${t('Delete {name}', { name: row.name })} name=${row.name} onSubmit=${remove(row)}>
                ${/^(shovel|federation-upstream)/.test(row.component ?? '') ? t('Its links end. Messages that wait in their own queues at the source may be lost.')
                  : t('Programs that read it continue without it.')}
              <//>
            </div>` },
      ])} />`}
    <p class="row">
      <span class="soft">${t('On pages of their own:')}</span>
      <a href="#/acls">${t('Kafka ACLs')}</a><a href="#/subjects">${t('Schema registry')}</a>
    </p>
    ${edited !== undefined && html`<${Edit} parameter=${edited} onClose=${() => { setEdited(undefined); live.reload(); }} />`}`;
}
