// Searching, joining and encoding bytes. A loop in JavaScript over a large value would block the event loop, so each
// function prefers the runtime's own code.

/** `String.fromCharCode` takes its bytes as arguments, whose number is limited. */
const BYTES_PER_CALL = 8192;

/** The parts of Node's `Buffer` that this file uses. */
interface NodeBuffer {
  from(text: string, encoding: "base64"): Uint8Array;
  from(
    memory: ArrayBufferLike,
    offset: number,
    length: number,
  ): { indexOf(wanted: Uint8Array, start: number): number; toString(encoding: "base64"): string };
}

function nodeBuffer(): NodeBuffer | undefined {
  return (globalThis as { Buffer?: NodeBuffer }).Buffer;
}

/** The first position of `wanted` from `start` on, or -1. */
export function find(bytes: Uint8Array, wanted: Uint8Array, start = 0): number {
  const buffer = nodeBuffer()?.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (buffer) return buffer.indexOf(wanted, start);

  const first = wanted[0] as number;
  for (let at = bytes.indexOf(first, start); at >= 0; at = bytes.indexOf(first, at + 1)) {
    if (hasAt(bytes, wanted, at)) return at;
  }
  return -1;
}

export function hasAt(bytes: Uint8Array, wanted: Uint8Array, position: number): boolean {
  return wanted.every((byte, index) => bytes[position + index] === byte);
}

/** A single chunk is returned without a copy. */
export function join(chunks: Uint8Array[]): Uint8Array {
  if (chunks.length === 1) return chunks[0] as Uint8Array;

  const joined = new Uint8Array(chunks.reduce((sum, chunk) => sum + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    joined.set(chunk, offset);
    offset += chunk.length;
  }
  return joined;
}

export function toBase64(bytes: Uint8Array): string {
  const native = (bytes as { toBase64?(): string }).toBase64?.();
  if (native !== undefined) return native;

  const buffer = nodeBuffer()?.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (buffer) return buffer.toString("base64");

  let binary = "";
  for (let start = 0; start < bytes.length; start += BYTES_PER_CALL) {
    // Spreading the bytes would go through an iterator, which is several times slower.
    binary += Reflect.apply(String.fromCharCode, undefined, bytes.subarray(start, start + BYTES_PER_CALL));
  }
  return btoa(binary);
}

/** The result may share its memory with other data. */
export function fromBase64(text: string): Uint8Array {
  const native = (Uint8Array as { fromBase64?(text: string): Uint8Array }).fromBase64?.(text);
  if (native) return native;

  const buffer = nodeBuffer()?.from(text, "base64");
  if (buffer) return buffer;

  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
}
