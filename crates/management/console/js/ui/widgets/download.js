/** Files and texts for the user, made in the browser or read from the broker. */

/**
 * Saves a file where the browser puts downloads.
 * @param {string} name
 * @param {Blob} content
 */
export function download(name, content) {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  // The browser has begun to read it by then.
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

/**
 * Puts a text on the clipboard. Browsers offer that to scripts only over TLS and on the broker's own machine; elsewhere the text is
 * selected in a field and copied from there.
 * @param {string} text
 * @returns {Promise<boolean>} Whether the browser allowed it.
 */
export async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => true, () => false);
  const field = document.createElement('textarea');
  field.value = text;
  // In a dialog or beside it: only what can have the focus can be selected.
  document.body.append(field);
  field.select();
  const isCopied = document.execCommand('copy');
  field.remove();
  return isCopied;
}
