/**
 * Reads messages of Protocol Buffers. A file descriptor set (`protoc --descriptor_set_out=FILE --include_imports`) names the
 * fields; without one they have their numbers. Knows the wire format only as far as it takes to show a message.
 */

import { writeJson } from '../../exact.js';

/** @typedef {{number: number, name: string, kind: number, isRepeated: boolean, type: string}} FieldType */
/** @typedef {{messages: Map<string, FieldType[]>, enums: Map<string, Map<number, string>>}} Schema */
/** @typedef {{number: number, wire: number, value: bigint | Uint8Array}} Part */

const VARINT = 0;
const FIXED_64 = 1;
const BYTES = 2;
const FIXED_32 = 5;

/** Numbers of types in descriptors. */
const KIND = {
  double: 1, float: 2, int64: 3, uint64: 4, int32: 5, fixed64: 6, fixed32: 7, bool: 8, string: 9, message: 11, bytes: 12, uint32: 13,
  enumeration: 14, sfixed32: 15, sfixed64: 16, sint32: 17, sint64: 18,
};
const DEPTH_MAX = 32;

/** The parts of a message in order; null if the bytes are none. @param {Uint8Array} bytes @returns {Part[] | null} */
function partsOf(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const parts = [];
  let at = 0;
  const varint = () => {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = view.getUint8(at);
      at += 1;
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return BigInt.asUintN(64, value);
    }
    throw new RangeError('a number of more than 64 bits');
  };
  try {
    while (at < bytes.length) {
      const tag = varint();
      const [number, wire] = [Number(tag >> 3n), Number(tag & 7n)];
      if (number === 0) return null;
      if (wire === VARINT) {
        parts.push({ number, wire, value: varint() });
      } else if (wire === FIXED_64) {
        parts.push({ number, wire, value: view.getBigUint64(at, true) });
        at += 8;
      } else if (wire === FIXED_32) {
        parts.push({ number, wire, value: BigInt(view.getUint32(at, true)) });
        at += 4;
      } else if (wire === BYTES) {
        const length = Number(varint());
        if (length > bytes.length - at) return null;
        parts.push({ number, wire, value: bytes.subarray(at, at + length) });
        at += length;
      } else {
        return null;
      }
    }
    return parts;
  } catch {
    // Past the end.
    return null;
  }
}

const text = (/** @type {bigint | Uint8Array | undefined} */ value) => (value instanceof Uint8Array ? new TextDecoder().decode(value) : '');

/** All parts with a number, each as bytes. @param {Part[]} parts @param {number} number */
const all = (parts, number) => parts.filter((part) => part.number === number).map(({ value }) => value).filter((value) => value instanceof Uint8Array);
const one = (/** @type {Part[]} */ parts, /** @type {number} */ number) => parts.findLast((part) => part.number === number)?.value;

/** @param {Uint8Array} bytes @param {string} within @param {Schema} schema */
function readEnum(bytes, within, schema) {
  const parts = partsOf(bytes) ?? [];
  const values = all(parts, 2).map((value) => partsOf(value) ?? []);
  schema.enums.set(`${within}.${text(one(parts, 1))}`, new Map(values.map((value) => [Number(one(value, 2) ?? 0), text(one(value, 1))])));
}

/** @param {Uint8Array} bytes @param {string} within @param {Schema} schema */
function readMessage(bytes, within, schema) {
  const parts = partsOf(bytes) ?? [];
  const name = `${within}.${text(one(parts, 1))}`;
  schema.messages.set(name, all(parts, 2).map((value) => partsOf(value) ?? []).map((field) => ({
    name: text(one(field, 1)), number: Number(one(field, 3)), isRepeated: one(field, 4) === 3n, kind: Number(one(field, 5)), type: text(one(field, 6)),
  })));
  all(parts, 3).forEach((nested) => readMessage(nested, name, schema));
  all(parts, 4).forEach((nested) => readEnum(nested, name, schema));
}

/** Reads a file descriptor set; null if the bytes are none. @param {Uint8Array} bytes @returns {Schema | null} */
export function readSchema(bytes) {
  /** @type {Schema} */
  const schema = { messages: new Map(), enums: new Map() };
  for (const file of all(partsOf(bytes) ?? [], 1)) {
    const parts = partsOf(file) ?? [];
    const name = text(one(parts, 2));
    const within = name ? `.${name}` : '';
    all(parts, 4).forEach((message) => readMessage(message, within, schema));
    all(parts, 5).forEach((value) => readEnum(value, within, schema));
  }
  return schema.messages.size ? schema : null;
}

/** @param {bigint} value @param {32 | 64} bits */
function float(value, bits) {
  const view = new DataView(new ArrayBuffer(8));
  view.setBigUint64(0, bits === 32 ? value << 32n : value);
  return bits === 32 ? view.getFloat32(0) : view.getFloat64(0);
}

const zigzag = (/** @type {bigint} */ value) => (value >> 1n) ^ -(value & 1n);

/** @param {bigint} value @param {FieldType} field @param {Schema} schema */
function number(value, { kind, type }, schema) {
  switch (kind) {
    case KIND.double: return float(value, 64);
    case KIND.float: return float(value, 32);
    case KIND.bool: return value !== 0n;
    case KIND.sint32: case KIND.sint64: return zigzag(value);
    case KIND.int32: case KIND.sfixed32: return BigInt.asIntN(32, value);
    case KIND.int64: case KIND.sfixed64: return BigInt.asIntN(64, value);
    case KIND.enumeration: return schema.enums.get(type)?.get(Number(BigInt.asIntN(32, value))) ?? value;
    default: return value;
  }
}

/** Numbers of a repeated field in one part. @param {Uint8Array} bytes @param {number} kind */
function packed(bytes, kind) {
  /** @type {number[]} */
  const wide = [KIND.double, KIND.fixed64, KIND.sfixed64];
  /** @type {number[]} */
  const narrow = [KIND.float, KIND.fixed32, KIND.sfixed32];
  const size = wide.includes(kind) ? 8 : narrow.includes(kind) ? 4 : 0;
  const values = [];
  for (let at = 0; at < bytes.length;) {
    // A tag before each number makes it a part that is read like all others.
    let end = at + (size || 1);
    while (!size && (bytes[end - 1] ?? 0) > 127) end += 1;
    const tag = 8 + (size === 8 ? FIXED_64 : size === 4 ? FIXED_32 : VARINT);
    const part = partsOf(Uint8Array.of(tag, ...bytes.subarray(at, end)))?.[0];
    if (!part) return null;
    values.push(/** @type {bigint} */ (part.value));
    at = end;
  }
  return values;
}

/** @param {Uint8Array} bytes */
function guessed(bytes, /** @type {number} */ depth) {
  const decoded = new TextDecoder().decode(bytes);
  // eslint-disable-next-line no-control-regex
  const isText = !/[\0-\x08\x0e-\x1f\ufffd]/.test(decoded);
  if (isText) return decoded;
  return (bytes.length && named(bytes, null, '', depth + 1)) || [...bytes].map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/**
 * @param {Uint8Array} bytes
 * @param {Schema | null} schema
 * @param {string} type
 * @param {number} depth
 * @returns {Record<string, unknown> | null}
 */
function named(bytes, schema, type, depth) {
  const parts = depth < DEPTH_MAX ? partsOf(bytes) : null;
  if (!parts) return null;
  const fields = schema?.messages.get(type) ?? [];
  /** @type {Record<string, unknown>} */
  const object = Object.create(null);
  for (const { number: at, value } of parts) {
    const field = fields.find((known) => known.number === at);
    /** @type {unknown[]} */
    let values;
    if (!field || !schema) {
      values = [value instanceof Uint8Array ? guessed(value, depth) : value];
    } else if (!(value instanceof Uint8Array)) {
      values = [number(value, field, schema)];
    } else if (field.kind === KIND.string) {
      values = [text(value)];
    } else if (field.kind === KIND.message) {
      values = [named(value, schema, field.type, depth + 1)];
    } else if (field.kind === KIND.bytes) {
      values = [btoa(String.fromCharCode(...value))];
    } else {
      values = (packed(value, field.kind) ?? []).map((one) => number(one, field, schema));
    }
    const name = field?.name ?? String(at);
    const before = object[name];
    const isList = field?.isRepeated || before !== undefined;
    object[name] = isList ? [...(Array.isArray(before) ? before : before === undefined ? [] : [before]), ...values] : values[0];
  }
  return object;
}

/**
 * A message as text in the manner of JSON; null if the bytes are none.
 * @param {Uint8Array} bytes
 * @param {Schema | null} schema
 * @param {string} type Its full name with a dot before it.
 */
export function decodeMessage(bytes, schema, type) {
  const object = bytes.length ? named(bytes, schema, type, 0) : null;
  return object && writeJson(object, 2);
}
