# Each kind of data gets the kind of bucket that suits it. `rondo apply` reads this file.
buckets:
  # A session ends by itself, half an hour after its last use.
  sessions: {conflict: lww, ttl: 30m, strict: true}
  # Two browsers can add to a cart at the same time, and both additions count.
  carts: {conflict: merge, strict: true}
  # One transaction changes the stock and stores the order, so the last item is sold only once.
  stock: {mode: linearizable, strict: true}
  orders:
    mode: linearizable
    indexes: {status: [/status, /created]}
    keep_changes: 7d
    strict: true
