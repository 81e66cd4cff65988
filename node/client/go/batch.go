// Which batches are hedged, and what their responses are worth in a race.

package failover

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
)

const hedgedKeysMax = 100

type batchLine struct{ Op, Bucket, Key string }

// linesOfHedgedBatch returns the lines of a batch, if two attempts of it may run at once.
func linesOfHedgedBatch(body []byte) ([]batchLine, bool) {
	lines, err := decodeLines[batchLine](body)
	if err != nil || len(lines) > hedgedKeysMax {
		return nil, false
	}

	// With several lines on one key, one attempt could overtake the other.
	seen := make(map[[2]string]bool, len(lines))
	for _, line := range lines {
		name := [2]string{line.Bucket, line.Key}
		if seen[name] {
			return nil, false
		}
		seen[name] = true
	}

	return lines, true
}

// verdictOfBatch returns the verdict of the worst line in the response to a batch.
func verdictOfBatch(lines []batchLine, body []byte) verdict {
	results, err := decodeLines[struct{ Status int }](body)

	// The caller may have asked for an encoding that only it can read.
	if err != nil || len(results) != len(lines) {
		return success
	}

	worst := success
	for index, result := range results {
		switch {
		case isFailure(result.Status):
			return failure
		case result.Status >= http.StatusBadRequest && lines[index].Op != "get":
			worst = rejection
		}
	}
	return worst
}

// decodeLines reads a JSON array, or a sequence of JSON objects.
func decodeLines[T any](body []byte) ([]T, error) {
	var lines []T
	if bytes.HasPrefix(bytes.TrimSpace(body), []byte("[")) {
		err := json.Unmarshal(body, &lines)
		return lines, err
	}

	decoder := json.NewDecoder(bytes.NewReader(body))
	for {
		var line T
		err := decoder.Decode(&line)
		if err == io.EOF {
			return lines, nil
		}
		if err != nil {
			return nil, err
		}
		lines = append(lines, line)
	}
}
