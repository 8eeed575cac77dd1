/**
 * Single sign-on in a real browser, at a real provider (oidc-provider), through a load balancer to three nodes.
 *
 *     sign_on.mjs     with posthouse's binary in POSTHOUSE, and chromium on the path or in CHROMIUM
 *
 * The provider is at `localhost` and the console at `127.0.0.1`, so the browser comes back from another site.
 */

import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { once } from 'node:events';
import { createServer, request } from 'node:http';

import Provider from 'oidc-provider';
import { chromium } from 'playwright-core';

import { Broker, freePort } from './broker.mjs';

const ROLES = { ann: ['operator'], bob: [], shop: ['mq.read:%2F/*'] };
const SECRET = 'a secret+of/the:console';
const issuer = `http://localhost:${await freePort()}`;
const publicUrl = `http://127.0.0.1:${await freePort()}/mq`;

/** Starts the provider, with a new key. */
async function startProvider(kid) {
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(issuer, {
    jwks: { keys: [{ ...key, kid }] },
    clients: [
      { client_id: 'console', client_secret: SECRET, redirect_uris: [`${publicUrl}/oauth/callback`] },
      { client_id: 'shop', client_secret: 'secret', grant_types: ['client_credentials'], response_types: [], redirect_uris: [] },
    ],
    pkce: { required: () => true },
    extraTokenClaims: (_, token) => ({ realm_access: { roles: ROLES[token.accountId ?? token.clientId] } }),
    features: {
      clientCredentials: { enabled: true },
      resourceIndicators: {
        defaultResource: () => 'urn:posthouse',
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: 'mq.tag:monitoring', audience: 'mq', accessTokenFormat: 'jwt' }),
      },
    },
  });
  // Its pages would load a font from another host.
  provider.use(async (context, next) => {
    await next();
    context.set('content-security-policy', "default-src 'none'; style-src 'unsafe-inline'");
  });
  const server = provider.listen(new URL(issuer).port, '127.0.0.1');
  await once(server, 'listening');
  return server;
}

function stop(server) {
  server.close();
  server.closeAllConnections();
}

/** Sends each request to the next node. */
async function startBalancer(nodes) {
  let turn = 0;
  const server = createServer((from, to) => {
    turn += 1;
    const options = { host: '127.0.0.1', port: nodes[turn % nodes.length].port, path: from.url, method: from.method, headers: from.headers };
    from.pipe(request(options, (answer) => answer.pipe(to.writeHead(answer.statusCode, answer.rawHeaders))).on('error', () => to.destroy()));
  }).listen(new URL(publicUrl).port, '127.0.0.1');
  await once(server, 'listening');
  return server;
}

async function newPage() {
  const context = await browser.newContext();
  context.setDefaultTimeout(120_000);
  return context.newPage();
}

/** Opens the console, and logs in at the provider. `change` may alter the request that the provider gets. */
async function signOn(user, place = '', change = undefined) {
  const page = await newPage();
  if (change) {
    const answer = await page.request.get(`${publicUrl}/oauth/login`, { maxRedirects: 0 });
    const url = new URL(answer.headers().location);
    await change(url.searchParams, page.context());
    await page.goto(url.href);
  } else {
    await page.goto(`${publicUrl}/${place}`);
    await page.getByRole('button', { name: 'Use single sign-on' }).click();
  }
  await page.locator('[name=login]').fill(user);
  await page.locator('[name=password]').fill('any');
  await page.getByRole('button', { name: 'Sign-in' }).click();
  await page.getByRole('button', { name: 'Continue' }).click();
  return page;
}

/** Calls the API as the console does. */
function ask(page, path, method = 'GET') {
  return page.evaluate(async ([to, how]) => {
    const response = await fetch(`api/${to}`, { method: how, headers: { 'x-console': '1' } });
    return { status: response.status, body: await response.json() };
  }, [path, method]);
}

async function isRefused(page, text) {
  await page.getByText(text).waitFor();
  assert.equal((await ask(page, 'whoami')).status, 401);
  await page.context().close();
}

/** Returns a token for a program. */
async function newToken() {
  const body = new URLSearchParams({ grant_type: 'client_credentials', scope: 'mq.tag:monitoring' });
  const granted = await fetch(`${issuer}/token`, { method: 'POST', body, headers: { authorization: `Basic ${btoa('shop:secret')}` } });
  return (await granted.json()).access_token;
}

/** Runs in a page: connects by MQTT 3.1.1 over WebSocket, and returns the code in CONNACK. */
function connectWith(password) {
  const text = (value) => [value.length >> 8, value.length & 255, ...new TextEncoder().encode(value)];
  const rest = [...text('MQTT'), 4, 0xc2, 0, 0, ...text(''), ...text('token'), ...text(password)];
  const socket = new WebSocket(`ws://${location.host}/mq/mqtt`, 'mqtt');
  socket.onopen = () => socket.send(new Uint8Array([0x10, rest.length & 127 | 128, rest.length >> 7, ...rest]));
  return new Promise((resolve, reject) => {
    socket.onmessage = async ({ data }) => resolve(new Uint8Array(await data.arrayBuffer())[3]);
    socket.onerror = () => reject(new Error('the WebSocket has failed'));
  });
}

async function check(name, run) {
  await run();
  console.log(`ok   ${name}`);
}

let provider = await startProvider('first');
const nodes = await Broker.startCluster(process.env.POSTHOUSE, 3, {
  POSTHOUSE__AUTH_OAUTH2__RESOURCE_SERVER_ID: 'mq',
  POSTHOUSE__AUTH_OAUTH2__ISSUER: issuer,
  POSTHOUSE__AUTH_OAUTH2__ADDITIONAL_SCOPES_KEY: 'realm_access.roles',
  POSTHOUSE__AUTH_OAUTH2__SCOPE_ALIASES: 'operator -> tag:management read:%2F/*',
  POSTHOUSE__HTTP__PATH_PREFIX: '/mq',
  POSTHOUSE__HTTP__PUBLIC_URL: publicUrl,
  POSTHOUSE__HTTP__OAUTH_CLIENT_ID: 'console',
  POSTHOUSE__HTTP__OAUTH_CLIENT_SECRET: SECRET,
  POSTHOUSE__HTTP__OAUTH_SCOPES: 'openid',
});
const balancer = await startBalancer(nodes);
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});
try {
  await check('a program calls the API with a token', async () => {
    const answer = await fetch(`${publicUrl}/api/whoami`, { headers: { authorization: `Bearer ${await newToken()}` } });
    assert.deepEqual(await answer.json(), { name: 'shop', tags: ['monitoring'], is_internal_user: false });
  });
  await check('a page logs in by WebSocket with a token', async () => {
    const [page, token] = await Promise.all([newPage(), newToken()]);
    await page.goto(`${nodes[0].url}mq/`);
    assert.deepEqual([await page.evaluate(connectWith, token), await page.evaluate(connectWith, token.slice(0, -8))], [0, 4]);
    await page.context().close();
  });
  await check('a user signs on, is back at the same page, and has the scopes of the role', async () => {
    const page = await signOn('ann', '#/exchanges');
    await page.getByText('amq.topic').first().waitFor();
    assert.equal(page.url(), `${publicUrl}/#/exchanges`);
    assert.deepEqual((await ask(page, 'whoami')).body, { name: 'ann', tags: ['management'], is_internal_user: false });
    assert.equal((await ask(page, 'users')).status, 401);
    const cookies = await page.context().cookies(publicUrl);
    assert.deepEqual(cookies.filter(({ name }) => name.includes('sign-on')), []);
    await ask(page, 'session', 'DELETE');
    assert.equal((await ask(page, 'whoami')).status, 401);
    await page.context().close();
  });
  await check('a user without a tag is told so', async () => isRefused(await signOn('bob'), 'it needs the tag'));
  for (const [name, change] of [
    ['in another browser', (_, context) => context.clearCookies()],
    ['with another state', (query) => query.set('state', 'other')],
    ['with another nonce', (query) => query.set('nonce', 'other')],
    ['with another code challenge', (query) => query.set('code_challenge', 'x'.repeat(43))],
  ]) {
    await check(`a login that ends ${name} is refused`, async () => isRefused(await signOn('ann', '', change), 'The sign-on was refused'));
  }
  await check('a new key of the provider is fetched', async () => {
    stop(provider);
    provider = await startProvider('second');
    const page = await signOn('ann', '#/exchanges');
    await page.getByText('amq.topic').first().waitFor();
    await page.context().close();
  });
  await check('passwords work while the provider is down', async () => {
    stop(provider);
    const page = await newPage();
    await page.goto(`${publicUrl}/#/exchanges`);
    await page.getByLabel('User').fill('guest');
    await page.getByLabel('Password').fill('guest');
    await page.getByRole('button', { name: 'Log in' }).click();
    await page.getByText('amq.topic').first().waitFor();
  });
} finally {
  await browser.close();
  [provider, balancer].forEach(stop);
  await Promise.all(nodes.map((node) => node.remove()));
}
