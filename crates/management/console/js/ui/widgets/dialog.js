/** Dialogs, forms and buttons that change something. */

import { readJson } from '../../exact.js';
import { html, onValue, useEffect, useRef, useState } from '../../html.js';
import { choices, isReadOnly, notify, session, useStore } from '../../store.js';
import { rich, t } from '../../text.js';
import { Failure, Silence } from './parts.js';

/** @typedef {import('../../html.js').Children} Children */

/**
 * A button that changes something in the broker. It cannot be pressed in read-only mode, which its title says.
 * @param {{onClick: () => void, kind?: string, disabled?: boolean, children?: Children, label?: string}} props
 */
export function Act({ onClick, kind = '', disabled = false, children, label }) {
  useStore(choices);
  useStore(session);
  const locked = isReadOnly();
  const title = locked ? t('Read-only mode is on. Settings can switch it off.') : null;
  return html`
    <button type="button" class=${kind} disabled=${disabled || locked} title=${title} aria-label=${label} onClick=${onClick}>
      ${children}
    </button>`;
}

/**
 * A form in a dialog. It stays open, with the reason, while the broker refuses what was asked.
 * @param {object} props
 * @param {string} props.title
 * @param {string} props.action What the button says.
 * @param {boolean} [props.isDanger]
 * @param {boolean} [props.isReady] Whether the button may be pressed.
 * @param {string} [props.cancel] What the other button says.
 * @param {() => Promise<unknown>} props.onSubmit
 * @param {() => void} props.onClose
 * @param {Children} [props.children]
 */
export function Dialog({ title, action, isDanger = false, isReady = true, cancel = t('Cancel'), onSubmit, onClose, children }) {
  const element = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const [isBusy, setBusy] = useState(false);
  useEffect(() => {
    const dialog = element.current;
    if (dialog && !dialog.open) dialog.showModal();
  }, []);
  // The browser then returns the focus to where it was, and says that it is closed.
  const close = () => element.current?.close();
  const submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    setBusy(true);
    try {
      await onSubmit();
      close();
    } catch (problem) {
      setError(/** @type {Error} */ (problem));
      setBusy(false);
    }
  };
  return html`
    <dialog ref=${element} onClose=${onClose} aria-label=${title}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        ${children}
        <${Silence} />
        <${Failure} error=${error} />
        <div class="end">
          <button type="button" onClick=${close}>${cancel}</button>
          <button type="submit" class="main ${isDanger ? 'danger' : ''}" disabled=${isBusy || !isReady}>${action}</button>
        </div>
      </form>
    </dialog>`;
}

/** A name as one can type it: some have spaces in a row, or characters that are not seen. @param {string} name */
const typeable = (name) => name.normalize().replace(/\p{Cf}/gu, '').replace(/\s+/g, ' ').trim();

/** Whether the name was typed. @param {string} typed @param {string} name */
export const isTyped = (typed, name) => typed === name || (typed !== '' && typeable(typed) === typeable(name));

/** @param {{name: string, value: string, onInput: (value: string) => void}} props */
export function TypeName({ name, value, onInput }) {
  return html`
    <label class="field">
      <span>${rich('Type {name} to confirm', { name: html`<code>${name}</code>` })}</span>
      <input value=${value} onInput=${onValue(onInput)} autocomplete="off" spellcheck=${false} autofocus />
    </label>`;
}

/**
 * Asks for the name of what is about to be lost.
 * @param {object} props
 * @param {string} props.title
 * @param {string} props.action
 * @param {string} props.name
 * @param {Children} [props.children] What happens.
 * @param {() => Promise<unknown>} props.onSubmit
 * @param {() => void} props.onClose
 */
export function Confirm({ title, action, name, children, onSubmit, onClose }) {
  const [typed, setTyped] = useState('');
  return html`
    <${Dialog} title=${title} action=${action} isDanger isReady=${isTyped(typed, name)} onSubmit=${onSubmit} onClose=${onClose}>
      <p>${children}</p>
      <${TypeName} name=${name} value=${typed} onInput=${setTyped} />
    <//>`;
}

/**
 * A button that deletes something after its name was typed.
 * @param {object} props
 * @param {string} props.title
 * @param {string} props.name
 * @param {() => Promise<unknown>} props.onSubmit
 * @param {string} [props.action]
 * @param {string} [props.kind]
 * @param {string} [props.label] For screen readers, where several buttons say the same.
 * @param {boolean} [props.disabled]
 * @param {Children} [props.children] What happens.
 */
export function Remove({ title, name, onSubmit, action = t('Delete'), kind = 'plain', label = title, disabled, children }) {
  const [isAsking, setAsking] = useState(false);
  return html`
    <${Act} kind=${kind} label=${label} disabled=${disabled} onClick=${() => setAsking(true)}>${action}<//>
    ${isAsking && html`
      <${Confirm} title=${title} action=${action} name=${name} onSubmit=${onSubmit} onClose=${() => setAsking(false)}>${children}<//>`}`;
}

/**
 * A field of a form, with its name above and a hint below.
 * @param {object} props
 * @param {string} props.label
 * @param {string} props.value
 * @param {(value: string) => void} props.onInput
 * @param {Children} [props.hint]
 * @param {string} [props.type]
 * @param {number} [props.rows] Lines, for a long text.
 * @param {[string, string][]} [props.options] Values and their names, for a choice.
 * @param {string} [props.placeholder]
 * @param {boolean} [props.required]
 * @param {string} [props.autocomplete]
 * @param {boolean} [props.autofocus]
 * @param {string} [props.pattern]
 * @param {string} [props.list] The id of a list of values to choose from.
 */
export function Field({ label, value, onInput, hint, rows, options, type = 'text', autocomplete = 'off', ...others }) {
  const take = (/** @type {any} */ event) => onInput(event.target.value);
  const shared = { value, onInput: take, ...others };
  let control = html`<input type=${type} autocomplete=${autocomplete} spellcheck=${false} ...${shared} />`;
  if (rows) control = html`<textarea rows=${rows} spellcheck=${false} ...${shared}></textarea>`;
  if (options) {
    control = html`
      <select ...${shared}>
        ${options.map(([known, name]) => html`<option key=${known} value=${known} selected=${known === value}>${name}</option>`)}
      </select>`;
  }
  return html`<label class="field"><span>${label}</span>${control}${hint && html`<small>${hint}</small>`}</label>`;
}

/**
 * @param {{label: Children, checked: boolean, onChange: (checked: boolean) => void}} props
 */
export function Check({ label, checked, onChange }) {
  const change = (/** @type {any} */ event) => onChange(event.target.checked);
  return html`<label class="check"><input type="checkbox" checked=${checked} onChange=${change} /><span>${label}</span></label>`;
}

/**
 * Does something at once, and says that it was done or why not.
 * @param {() => Promise<unknown>} what
 * @param {string} done
 */
export async function act(what, done) {
  try {
    await what();
    notify(done);
  } catch (problem) {
    notify(/** @type {Error} */ (problem).message, true);
  }
}

/**
 * Parses an object that was typed as JSON; an empty text is an empty object.
 * @param {string} text
 * @param {string} what Its name, for the error.
 */
export function parseObject(text, what) {
  if (!text.trim()) return {};
  let value;
  try {
    value = readJson(text, true);
  } catch {
    value = null;
  }
  if (value && Object.getPrototypeOf(value) === Object.prototype) return value;
  throw new Error(t('{what}: expected a JSON object such as {example}', { what, example: '{"key": "value"}' }));
}
