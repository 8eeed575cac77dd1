/** Starts the console: finds out who is logged in, and draws the page of the address. */

import { Shell } from './shell.js';
import { get } from './api.js';
import { html, render, useEffect } from './html.js';
import { Login } from './login.js';
import { returnFromSignOn } from './sign_on.js';
import { choices, session, useStore } from './store.js';
import { language } from './text.js';

function App() {
  const known = useStore(session);
  const { colours } = useStore(choices);
  useEffect(() => {
    document.documentElement.dataset.colours = colours;
    // The broker makes the page with these colours, so that it is never painted in others first.
    document.cookie = `posthouse-colours=${colours}; max-age=${colours ? 31_536_000 : 0}; samesite=strict`;
    document.documentElement.lang = language();
  });
  return known ? html`<${Shell} key=${language()} />` : html`<${Login} />`;
}

returnFromSignOn();

// Until then the page shows what `index.html` has.
get('session').then(session.set, () => session.set(null)).then(() => {
  document.body.replaceChildren();
  render(html`<${App} />`, document.body);
});
