//go:build unix

// Prints the CPU time of a call through the transport and through a plain http.Client. Its argument is the URL of a node.
package main

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"syscall"
	"time"

	"rondo/failover"
)

const (
	turns        = 9
	callsPerTurn = 1000
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: cost URL")
	}
	url := os.Args[1] + "/v1/kv/cost/key"

	transport, err := failover.New(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	client := &http.Client{Transport: transport}

	compare(client, http.MethodPut, url, make([]byte, 1024))
	compare(client, http.MethodGet, url, nil)
}

// compare lets the two clients take turns, so that a change in the machine's load affects both.
func compare(client *http.Client, method, url string, body []byte) {
	var plain, withFailover []time.Duration
	for turn := 0; turn < turns; turn++ {
		plain = append(plain, cpuPerCall(http.DefaultClient, method, url, body))
		withFailover = append(withFailover, cpuPerCall(client, method, url, body))
	}

	fmt.Printf("%s: plain %d µs, failover %d µs\n", method, median(plain).Microseconds(), median(withFailover).Microseconds())
}

func cpuPerCall(client *http.Client, method, url string, body []byte) time.Duration {
	before := cpuTime()
	for count := 0; count < callsPerTurn; count++ {
		if err := call(client, method, url, body); err != nil {
			log.Fatal(err)
		}
	}
	return (cpuTime() - before) / callsPerTurn
}

func call(client *http.Client, method, url string, body []byte) error {
	request, err := http.NewRequest(method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}

	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		return fmt.Errorf("%s: %s", response.Status, text)
	}
	return err
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func median(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)/2]
}
