/** Settings of this browser, and of the installation for all browsers. */

import { call } from '../../api.js';
import { html, useState } from '../../html.js';
import { choices, choose, has, isReadOnly, session, useStore } from '../../store.js';
import { language, t } from '../../text.js';
import { Act, Check, Field, act } from '../../ui/widgets/dialog.js';
import { Facts, Head } from '../../ui/widgets/parts.js';

/** Colours that are told apart at a glance; white text is not put on them. @type {() => [string, string][]} */
const COLOURS = () => [
  ['', t('none')], ['#c0362c', t('red')], ['#d97a06', t('orange')], ['#2e8b57', t('green')], ['#1f6fbf', t('blue')], ['#8a4fbf', t('violet')],
];

function Browser() {
  const { colours } = useStore(choices);
  return html`
    <section class="stack">
      <h2>${t('This browser')}</h2>
      <${Field} label=${t('Language')} value=${language()} onInput=${(/** @type {any} */ value) => choose({ language: value })} options=${[['en', 'English'], ['zh', '中文']]} />
      <${Field} label=${t('Colours')} value=${colours} onInput=${(/** @type {any} */ value) => choose({ colours: value })}
        options=${[['', t('as the system')], ['light', t('light')], ['dark', t('dark')]]} />
      <${Check} label=${t('Read-only: nothing can be changed by accident')} checked=${isReadOnly()} onChange=${(/** @type {boolean} */ readOnly) => choose({ readOnly })} />
    </section>`;
}

function Installation() {
  const known = session.get();
  const [name, setName] = useState(known?.name ?? '');
  const [colour, setColour] = useState(known?.settings.colour ?? '');
  const [readOnly, setReadOnly] = useState(known?.settings.read_only ?? false);
  const save = () => act(async () => {
    const settings = { ...(colour ? { colour } : {}), read_only: readOnly };
    if (name !== known?.name) await call('PUT', 'cluster-name', { name });
    await call('PUT', 'global-parameters/console', { value: settings });
    if (known) session.set({ ...known, name, settings });
  }, t('Saved for everyone.'));
  return html`
    <section class="stack">
      <h2>${t('This installation, for everyone')}</h2>
      <${Field} label=${t('Name')} value=${name} onInput=${setName} hint=${t('On every page, and in metrics.')} />
      <${Field} label=${t('Colour')} value=${colour} onInput=${setColour} options=${COLOURS()} hint=${t('Above every page, so that production is never taken for a test.')} />
      <${Check} label=${t('Begin in read-only mode')} checked=${readOnly} onChange=${setReadOnly} />
      <${Act} kind="main" onClick=${save}>${t('Save')}<//>
    </section>`;
}

export function Settings() {
  const known = useStore(session);
  useStore(choices);
  return html`
    <${Head} title=${t('Settings')} />
    <div class="columns">
      <${Browser} />
      ${has('administrator') && html`<${Installation} />`}
    </div>
    <${Facts} of=${[
      [t('Version'), known?.version], [t('Node'), known?.node], [t('User'), known?.user], [t('Tags'), known?.tags.join(', ')],
      [t('Keys'), html`<kbd>/</kbd> ${t('finds anything')} · <kbd>R</kbd> ${t('refreshes')} · <kbd>J</kbd> <kbd>K</kbd> ${t('next and previous message')}`],
    ]} />`;
}
