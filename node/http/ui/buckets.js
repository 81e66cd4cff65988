// What the name and the properties of a bucket mean.

export const bucketPath = (bucket) => `/v1/buckets/${encodeURIComponent(bucket)}`;

/** In such a bucket, the keys that agree up to their first slash have the same owners. */
export const isGrouped = (bucket) => bucket.endsWith("~grouped");

const KINDS = { siblings: "plain", lww: "last writer wins", merge: "documents" };

export const kindOf = ({ mode, conflict }) => (mode === "eventual" ? KINDS[conflict] : mode);

/** Reads the definition of an index, which is a list of fields or an object with options. */
export function indexOf(definition) {
  const { fields, ...options } = Array.isArray(definition) ? { fields: definition } : definition;
  const hasGroup = fields[0] === "group";
  return { fields, options, hasGroup, pointers: fields.slice(hasGroup ? 1 : 0) };
}
