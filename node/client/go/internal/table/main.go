// Makes the calls of tests/tests/client/table, which posts endpoints and lines to the address that this prints.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"

	"rondo/failover"
)

type object = map[string]any

var methods = map[any]string{"get": "GET", "list": "GET", "put": "PUT", "delete": "DELETE", "add": "POST"}
var types = map[any]string{"patch": "application/merge-patch+json", "json_patch": "application/json-patch+json"}

var (
	sessionsLock sync.Mutex
	sessions     = map[string]*failover.Transport{}
)

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func requestOf(line object) *http.Request {
	path, query, header := fmt.Sprint("/v1/kv/", line["bucket"]), url.Values{}, http.Header{}
	var body []byte
	for name, value := range line {
		switch text := fmt.Sprint(value); name {
		case "ttl", "keep_ttl", "add", "field", "min", "max", "conflicts":
			query.Set(name, text)
		case "context":
			header.Set("Rondo-Context", text)
		case "if_match", "if_none_match":
			header.Set(strings.ReplaceAll(name, "_", "-"), text)
		case "value":
			body = must(json.Marshal(value))
			header.Set("Content-Type", "application/json")
		}
	}
	if kind, found := types[line["op"]]; found {
		header.Set("Content-Type", kind)
	}
	if key := line["key"].(string); line["op"] == "list" {
		query = url.Values{"prefix": {key}, "values": {"true"}}
	} else {
		path += "/" + url.PathEscape(key)
	}
	method, found := methods[line["op"]]
	if !found {
		method = "PATCH"
	}
	request := must(http.NewRequest(method, "http://rondo"+path+"?"+query.Encode(), bytes.NewReader(body)))
	request.Header = header
	return request
}

func failure(status int, outcome string, why any) object {
	return object{"status": status, "error": object{"type": fmt.Sprint(why), "outcome": outcome}}
}

func call(transport *failover.Transport, line object) object {
	request := requestOf(line)
	response, err := (&http.Client{Transport: transport}).Do(request)
	if errors.Is(err, failover.ErrNotApplied) || err != nil && request.Method == "GET" {
		return failure(503, "not-applied", err)
	} else if err != nil {
		return failure(503, "unknown", err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	var first object
	_ = json.NewDecoder(bytes.NewReader(body)).Decode(&first)
	if line["op"] == "list" && response.StatusCode == 200 {
		return listed(first, body)
	}
	result := object{"status": response.StatusCode}
	switch kind := strings.TrimPrefix(fmt.Sprint(first["type"]), "urn:rondo:problem:"); {
	case response.StatusCode == 200:
		result["value"] = json.RawMessage(body)
	case kind == "siblings":
		result["siblings"] = first["siblings"]
	case response.StatusCode >= 300 && kind != "no-such-key" && kind != "deleted":
		return failure(response.StatusCode, "not-applied", string(body))
	}
	for name, header := range map[string]string{"etag": "ETag", "context": "Rondo-Context", "expires": "Rondo-Expires"} {
		if text := response.Header.Get(header); text != "" {
			result[name] = strings.Trim(text, `"`)
		}
	}
	return result
}

// listed returns the result of a listing with at most one key.
func listed(first object, body []byte) object {
	switch {
	case !bytes.Contains(body, []byte(`"end":true`)):
		return failure(503, "not-applied", string(body))
	case first["key"] == nil:
		return object{"status": 404}
	case first["siblings"] != nil:
		first["status"] = 409
	default:
		first["status"] = 200
	}
	return first
}

func newTransport(endpoints string, line object) *failover.Transport {
	transport := must(failover.New(strings.Split(endpoints, ",")...))

	// Like the other clients of the table, it begins without connections.
	transport.Base = http.DefaultTransport.(*http.Transport).Clone()

	if file, found := line["token_file"].(string); found {
		transport.Token = func() (string, error) {
			token, err := os.ReadFile(file)
			return string(token), err
		}
	}
	return transport
}

// transportOfSession returns the transport that all calls with this session share. The first call configures it.
func transportOfSession(name, endpoints string, line object) *failover.Transport {
	sessionsLock.Lock()
	defer sessionsLock.Unlock()

	if sessions[name] == nil {
		sessions[name] = newTransport(endpoints, line)
	}
	return sessions[name]
}

func serve(w http.ResponseWriter, r *http.Request) {
	var endpoints string
	var lines []object
	decoder := json.NewDecoder(r.Body)
	decoder.UseNumber()
	if err := decoder.Decode(&[]any{&endpoints, &lines}); err != nil {
		panic(err)
	}

	var transport *failover.Transport
	if name, found := lines[0]["session"].(string); found {
		transport = transportOfSession(name, endpoints, lines[0])
	} else {
		transport = newTransport(endpoints, lines[0])
		defer transport.CloseIdleConnections()
	}

	w.Write(must(json.Marshal([]object{call(transport, lines[0])})))
}

func main() {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Printf("http://%s\n", listener.Addr())
	log.Fatal(http.Serve(listener, http.HandlerFunc(serve)))
}
