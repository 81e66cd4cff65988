// Tests the Go client from openapi-generator. run.sh copies this file into the generated package.
package rondo

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"reflect"
	"testing"

	"rondo/failover"
)

var ctx = context.Background()

func connect() *APIClient {
	config := NewConfiguration()
	config.Servers[0].URL = os.Getenv("NODE_URL")
	return NewAPIClient(config)
}

func must[T any](result T, _ *http.Response, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func refused[T any](_ T, _ *http.Response, err error) (problem Problem) {
	if err := json.Unmarshal(err.(*GenericOpenAPIError).Body(), &problem); err != nil {
		panic(err)
	}
	return problem
}

func equal[T any](t *testing.T, got, wanted T) {
	t.Helper()
	if !reflect.DeepEqual(got, wanted) {
		t.Fatalf("got %v, wanted %v", got, wanted)
	}
}

func TestValuesAndSiblings(t *testing.T) {
	client := connect()
	put, get := client.ObjectsAPI.PutObject(ctx, "go", "a/é b"), client.ObjectsAPI.GetObject(ctx, "go", "a/é b")
	_, first, err := put.Body([]byte{0, 255}).Execute()
	equal(t, err, nil)
	equal(t, must(get.ReadQuorum("all").Execute()), []byte{0, 255})
	for _, value := range []string{"1", "2"} {
		must(put.Body([]byte(value)).RondoContext(first.Header.Get("Rondo-Context")).Execute())
	}
	conflict := refused(get.Execute())
	equal(t, len(conflict.Siblings), 2)
	must(put.Body([]byte("3")).RondoContext(conflict.GetContext()).Execute())
	equal(t, string(must(get.Execute())), "3")
	equal(t, must(client.ManyKeysAPI.ListKeys(ctx, "go").Execute()).Items[0].Key, "a/é b")
	must(client.ClusterAPI.GetReplicas(ctx, "go", "a/é b").Execute())
	_, err = client.ObjectsAPI.DeleteObject(ctx, "go", "a/é b").Execute()
	equal(t, err, nil)
	equal(t, refused(get.Execute()).Type, "urn:rondo:problem:deleted")
}

func TestEditsAndBatches(t *testing.T) {
	client := connect()
	must(client.BucketsAPI.PutBucket(ctx, "go-shop").BucketChange(BucketChange{Mode: PtrString("linearizable")}).Execute())
	must(client.ObjectsAPI.PatchObject(ctx, "go-shop", "tea").RequestBody(map[string]any{"stock": 1}).Execute())
	sell := client.ObjectsAPI.AddToObject(ctx, "go-shop", "tea").Field("/stock").Add(-1).Min(0)
	equal(t, must(sell.Execute()), "0\n")
	equal(t, refused(sell.Execute()).Type, "urn:rondo:problem:out-of-bounds")

	line := `{"op":"patch","bucket":"go-shop","key":"tea","json_patch":[{"op":"remove","path":"/stock"}]}` + "\n"
	// The client cannot decode lines of JSON, but leaves them in the response.
	_, response, _ := client.ManyKeysAPI.Batch(ctx).Body([]byte(line + line)).Execute()
	lines := json.NewDecoder(response.Body)
	for _, status := range []int64{204, 409} {
		var result BatchAnswerInner
		equal(t, lines.Decode(&result), nil)
		equal(t, result.Status, status)
	}
}

// lossy lets a node carry out each request, and loses every second answer.
type lossy struct{ requests int }

func (l *lossy) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(request)
	if l.requests++; err != nil || l.requests%2 == 0 {
		return response, err
	}
	defer response.Body.Close()
	io.Copy(io.Discard, response.Body)
	return nil, io.ErrUnexpectedEOF
}

func TestWritesCountOnceOverTheFailoverTransport(t *testing.T) {
	must(connect().BucketsAPI.PutBucket(ctx, "go-sums").BucketChange(BucketChange{Mode: PtrString("linearizable")}).Execute())
	transport, err := failover.New(os.Getenv("NODE_URL"))
	equal(t, err, nil)
	transport.Base = &lossy{}
	transport.DisableHedging = true
	config := NewConfiguration()
	config.Servers[0].URL = "http://rondo"
	config.HTTPClient = &http.Client{Transport: transport}
	client := NewAPIClient(config)

	equal(t, must(client.ObjectsAPI.AddToObject(ctx, "go-sums", "a/b").Add(1).Execute()), "1\n")
	line := `{"op":"add","bucket":"go-sums","key":"a/b","add":1}`
	_, response, _ := client.ManyKeysAPI.Batch(ctx).Body([]byte(line)).Execute()
	equal(t, response.StatusCode, 200)
	equal(t, must(client.ObjectsAPI.AddToObject(ctx, "go-sums", "a/b").Add(1).Execute()), "3\n")
}

func TestAnswersAboutTheClusterFitTheirTypes(t *testing.T) {
	client := connect()
	equal(t, len(must(client.ClusterAPI.GetCluster(ctx).Execute()).Members), 3)
	equal(t, len(must(client.ClusterAPI.GetNodes(ctx).Execute()).Nodes), 3)
	must(client.ClusterAPI.GetPartitions(ctx).Execute())
	must(client.ClusterAPI.GetRing(ctx).Bucket("go").Key("k").Execute())
	must(client.ClusterAPI.GetRepair(ctx).Execute())
	must(client.ClusterAPI.GetHints(ctx).Execute())
	must(client.MembersAPI.GetEvents(ctx).Execute())
	must(client.MembersAPI.GetTransfers(ctx).Execute())
	must(client.BucketsAPI.GetBuckets(ctx).Execute())
	equal(t, must(client.AccessAPI.CreateToken(ctx).WantedToken(*NewWantedToken("go", []string{"read"})).Execute()).Name, "go")
}
