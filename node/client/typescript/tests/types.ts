// Is only compiled: the installed package has types, and they refuse what the client would refuse.

import { Client, type Entry, RondoError } from "rondo-client";

export async function use(
  db: Client = new Client(["http://127.0.0.1:7700"], { token: async () => "t", hedging: false }),
) {
  const entry: Entry = await db.get("carts", "ann", { r: "all" });
  const isThere: boolean = entry.exists;
  const cart: string[] | undefined = entry.value?.json<string[]>();
  await db.put("carts", "ann", cart, { ifUnchanged: entry, ttl: "1h" });
  await db.delete("carts", "ann", { ifExists: isThere });
  await db.transaction([{ op: "add", bucket: "stock", key: "tea", value: -1n, min: 0 }]);
  for await (const item of db.items("orders", { index: "status", eq: ["open", 1] })) item.key.toUpperCase();
  // @ts-expect-error A misspelled condition.
  await db.put("carts", "ann", cart, { ifAbsnt: true });
  // @ts-expect-error A read has no W.
  await db.batch([{ op: "get", bucket: "carts", key: "ann", w: 1 }]);
  // @ts-expect-error The key may have no value.
  entry.value.text();
  return (error: unknown): boolean => error instanceof RondoError && error.maybeApplied;
}
