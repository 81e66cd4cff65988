// Conversions of text that are exact or throw, and checks of arguments.

export const VISIBLE_ASCII = /^[!-~]+$/;

const LONE_SURROGATE = /\p{Surrogate}/u;
const ENCODER = new TextEncoder();
const EXACT_DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const LOSSY_DECODER = new TextDecoder("utf-8", { ignoreBOM: true });

/** Refuses what is not Unicode text. Encoders would replace a lone surrogate, and so name another key. */
export function wellFormed(text: string, what: string): string {
  if (typeof text !== "string") throw new TypeError(`${what} must be a string, not ${typeof text}`);

  const isWellFormed = (text as { isWellFormed?(): boolean }).isWellFormed?.() ?? !LONE_SURROGATE.test(text);
  if (!isWellFormed) throw new TypeError(`${what} has a lone surrogate, which UTF-8 cannot represent`);
  return text;
}

export function toUtf8(text: string): Uint8Array {
  return ENCODER.encode(wellFormed(text, "the text"));
}

/** Throws on invalid UTF-8, and keeps a byte order mark. */
export function fromUtf8(bytes: Uint8Array): string {
  return EXACT_DECODER.decode(bytes);
}

/** Replaces invalid UTF-8 with U+FFFD. */
export function lossyText(bytes: Uint8Array): string {
  return LOSSY_DECODER.decode(bytes);
}

/** 128 random bits in hexadecimal. Browsers offer `crypto.randomUUID` only to pages with HTTPS. */
export function randomName(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** A bucket as a segment of a path. `fetch` would resolve `.` and `..`, which are not valid names anyway. */
export function bucketSegment(bucket: string): string {
  if (/^\.{0,2}$/.test(wellFormed(bucket, "the bucket"))) throw new TypeError(`"${bucket}" is not a valid bucket name`);
  return encodeURIComponent(bucket);
}

export type Parameter = [name: string, value: string | number | bigint | boolean | undefined];

/** A query string. It leaves out parameters that are undefined or false. */
export function query(parameters: Parameter[]): string {
  const given = parameters.filter(([, value]) => value !== undefined && value !== false);
  const pairs = given.map(([name, value]) => `${name}=${encodeURIComponent(wellFormed(String(value), name))}`);
  return pairs.length > 0 ? `?${pairs.join("&")}` : "";
}

/** Without this check, a misspelled condition would make a write unconditional in plain JavaScript. */
export function checkNames(options: object, allowed: readonly string[]): void {
  const unknown = Object.keys(options).find((name) => !allowed.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option ${unknown}; this call accepts ${allowed.join(", ")}`);
}
