/** Bodies of messages as the console shows them: every form says what the bytes say, and no bytes break it. */

import assert from 'node:assert/strict';

/** `message Order` of package `shop`, with fields of most types; and an order. */
const SCHEMA = 'CtgDCgtvcmRlci5wcm90bxIEc2hvcCIuCgRJdGVtEhAKA3NrdRgBIAEoCVIDc2t1EhQKBWRlbHRhGAIgASgRUgVkZWx0YSLuAgoFT3JkZXISDgoCaWQYASABKARSAmlkEhoKCGN1c3RvbWVyGAIgASgJUghjdXN0b21lchIgCgVpdGVtcxgDIAMoCzIKLnNob3AuSXRlbVIFaXRlbXMSFAoFc2l6ZXMYBCADKAVSBXNpemVzEiEKBXN0YXRlGAUgASgOMgsuc2hvcC5TdGF0ZVIFc3RhdGUSFAoFdG90YWwYBiABKAFSBXRvdGFsEhIKBHJ1c2gYByABKAhSBHJ1c2gSEgoEYmxvYhgIIAEoDFIEYmxvYhIpCgR0YWdzGAkgAygLMhUuc2hvcC5PcmRlci5UYWdzRW50cnlSBHRhZ3MSDAoBZhgKIAEoAlIBZhIMCgFnGAsgASgGUgFnEg4KAmRzGAwgAygBUgJkcxIQCgNuZWcYDSABKAVSA25lZxo3CglUYWdzRW50cnkSEAoDa2V5GAEgASgJUgNrZXkSFAoFdmFsdWUYAiABKANSBXZhbHVlOgI4ASoaCgVTdGF0ZRIHCgNORVcQABIICgRQQUlEEAFiBnByb3RvMw==';
const ORDER = 'CIWAgICAgICAgAESBMO8IHgaBQoBYRAFGgMKAWIiDQGsAv7//////////wEoATEAAAAAAAD4PzgBQgIA/0oOCgFrEPn//////////wFVAACAPlkAAAAAAAAAEGIQAAAAAAAA+D8AAAAAAAAEQGj3//////////8B';

const bytes = (base64) => new Uint8Array(Buffer.from(base64, 'base64'));

/** Numbers that look random and are the same in every run. */
function* numbers() {
  for (let state = 1; ; state = (state * 48_271) % 2_147_483_647) yield state;
}

function checkFlaws({ forms, jsonProblem, visible, visibleName }) {
  assert.equal(visible('a\u202eb\x1b\u{e0041}\n'), 'a\\u202eb\\u001b\\udb40\\udc41\n');
  for (const text of ['\u{1f468}\u200d\u{1f469}', 'gr\u00f6\u00dfe 1']) assert.equal(visibleName(text), text);
  assert.deepEqual(['a\u200db', ' a ', 'a  b', 'a\n'].map(visibleName), ['a\\u200db', '\\u0020a\\u0020', 'a \\u0020b', 'a\\n']);
  assert.deepEqual(forms(Buffer.from('\ufeff{}'), null, '').slice(0, 2), [['JSON', '\ufeff{}'], ['Text', '\ufeff{}']]);
  const problem = (text) => jsonProblem(Buffer.from(text, 'latin1'));
  for (const text of ['{', '{"a": 1', "{'a': 1}", '[{"a": 1},]', '["a"', '{"a": 1}\0', '{"a": "\xff"}']) assert.ok(problem(text), text);
  for (const text of ['', 'text', '[INFO] started', '{a=1}', ' {"a": 1}\n', '[]']) assert.equal(problem(text), '', text);
}

/** Checks the modules `payload` and `protobuf`. */
export function checkBodies(payload, { decodeMessage, readSchema }) {
  const { forms, indentedJson, indentedXml } = payload;
  checkFlaws(payload);
  assert.equal(indentedJson('{"id":12345678901234567890,"a":[],"b":[1,"x, {y}\\""]}'), '{\n  "id": 12345678901234567890,\n  "a": [],\n  "b": [\n    1,\n    "x, {y}\\""\n  ]\n}');
  assert.equal(indentedXml('<a x="1"><b>1 &lt; 2</b><c/></a>'), '<a x="1">\n  <b>1 &lt; 2</b>\n  <c/>\n</a>');
  assert.equal(indentedXml('<img src=x onerror=alert(1)>'), null);

  const schema = readSchema(bytes(SCHEMA));
  const order = decodeMessage(bytes(ORDER), schema, '.shop.Order');
  assert.match(order, /"id": 9223372036854775813,/, 'more digits than a number of the language has');
  const { id: _, ...others } = JSON.parse(order);
  assert.deepEqual(others, {
    customer: 'ü x', items: [{ sku: 'a', delta: -3 }, { sku: 'b' }], sizes: [1, 300, -2], state: 'PAID', total: 1.5, rush: true, blob: 'AP8=',
    tags: [{ key: 'k', value: -7 }], f: 0.25, g: 2 ** 60, ds: [1.5, 2.5], neg: -9,
  });

  const number = numbers();
  const some = bytes(ORDER);
  for (let round = 0; round < 2_000; round += 1) {
    const broken = round % 2 ? some.slice() : new Uint8Array(number.next().value % 64);
    const changes = round % 2 ? 3 : broken.length;
    for (let change = 0; change < changes; change += 1) broken[number.next().value % broken.length] = number.next().value;
    for (const [name, form] of forms(broken, round % 3 ? schema : null, '.shop.Order')) assert.equal(typeof form, 'string', name);
    readSchema(broken);
  }
}
