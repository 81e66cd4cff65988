// What a request does, what that allows, and the headers that make its attempts count as one.

package failover

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// A larger request is slow because of its size.
const hedgedBytesMax = 64 << 10

// treatment is how a request gets past a silent node.
type treatment int

const (
	waitsForTimeout treatment = iota
	hedged
	probedFirst
)

// path is the escaped path of a request, as /v1/{resource}/{bucket}/{key}. The parts that it lacks are empty.
type path struct {
	whole    string
	resource string
	bucket   string
	key      string
	// Whether a slash follows the bucket, even if the key is empty.
	hasKey bool
}

func parsePath(whole string) path {
	p := path{whole: whole}
	if rest, isVersioned := strings.CutPrefix(whole, "/v1/"); isVersioned {
		p.resource, rest, _ = strings.Cut(rest, "/")
		p.bucket, p.key, p.hasKey = strings.Cut(rest, "/")
	}
	return p
}

// isKeyed tells whether the route recognises a retry by its Idempotency-Key. The responses of these routes are not endless.
func (p path) isKeyed() bool {
	if p.resource == "kv" {
		return p.bucket != "" && p.key != ""
	}
	return p.whole == "/v1/batch" || p.whole == "/v1/transaction"
}

// operation is the caller's request, with all that follows from it.
type operation struct {
	request        *http.Request
	path           path
	body           []byte
	isWrite        bool
	isKeyed        bool
	idempotencyKey string
	treatment      treatment
	// The lines of a batch that is hedged.
	lines []batchLine
}

func newOperation(request *http.Request) (operation, error) {
	o := operation{request: request, path: parsePath(request.URL.EscapedPath())}
	o.isWrite = request.Method != "" && request.Method != http.MethodGet && request.Method != http.MethodHead
	o.isKeyed = o.path.isKeyed()
	o.idempotencyKey = request.Header.Get("Idempotency-Key")

	var err error
	if request.Body != nil {
		defer request.Body.Close()
		if o.body, err = io.ReadAll(request.Body); err != nil {
			return o, err
		}
	}

	if o.isWrite && o.isKeyed && o.idempotencyKey == "" {
		o.idempotencyKey, err = randomHex(16)
	}

	o.chooseTreatment()
	return o, err
}

func (o *operation) chooseTreatment() {
	switch {
	case o.isWrite && !o.isKeyed:
		o.treatment = probedFirst
	case o.path.resource == "watch" || len(o.body) > hedgedBytesMax:
		o.treatment = waitsForTimeout
	case o.isWrite && o.path.resource == "batch":
		o.treatment = probedFirst
		if lines, ok := linesOfHedgedBatch(o.body); ok {
			o.treatment = hedged
			o.lines = lines
		}
	default:
		o.treatment = hedged
	}
}

func (o *operation) kind() kind {
	return kind{
		method:   o.request.Method,
		resource: o.path.resource,
		bucket:   o.path.bucket,
		hasKey:   o.path.key != "",
		isCount:  strings.Contains(o.request.URL.RawQuery, "count="),
	}
}

// namesKey tells whether a proxy that normalises the path could make it refer to other keys.
func (o *operation) namesKey() bool {
	switch o.path.resource {
	case "kv", "local", "replicas", "terraform":
		// A node drops the slash from a read of `bucket/` itself, and 0.5.0 then blames a proxy. It refuses such a
		// write, which without the slash would apply to the whole bucket.
		return o.path.key != "" || o.path.hasKey && o.isWrite
	default:
		return false
	}
}

// newRequest returns the request of an attempt.
func (o *operation) newRequest(to *endpoint, token string) (*http.Request, error) {
	request, err := http.NewRequest(o.request.Method, to.url+o.request.URL.RequestURI(), bytes.NewReader(o.body))
	if err != nil {
		return nil, err
	}

	for name, values := range o.request.Header {
		request.Header[name] = values
	}

	// A proxy may normalise `a//b` to `a/b`, which is another key. With this header, the node then refuses the request.
	if o.namesKey() {
		request.Header.Set("X-Rondo-Path", o.path.whole)
	}

	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}

	// With the canonical name, net/http would retry by itself, and without the age that makes a late retry safe.
	if o.idempotencyKey != "" {
		request.Header.Del("Idempotency-Key")
		request.Header["idempotency-key"] = []string{o.idempotencyKey}
	}

	return request, nil
}

func (o *operation) hasOwnAge() bool {
	return o.request.Header.Get("Idempotency-Age") != ""
}

// setAge adds the time since the first attempt to the caller's own age, if that has one.
func (o *operation) setAge(header http.Header, began time.Time) {
	if o.idempotencyKey == "" {
		return
	}

	// The node reports an age that is not a number.
	own, err := strconv.ParseInt(o.request.Header.Get("Idempotency-Age"), 10, 64)
	if err != nil && o.hasOwnAge() {
		return
	}

	// The monotonic clock stops while a machine sleeps, and the wall clock can be set back.
	age := max(time.Since(began), time.Since(began.Round(0)))
	header.Set("Idempotency-Age", strconv.FormatInt(own+age.Milliseconds()+1, 10))
}

func randomHex(bytes int) (string, error) {
	random := make([]byte, bytes)
	_, err := rand.Read(random)
	return hex.EncodeToString(random), err
}
