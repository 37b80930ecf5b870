package checks

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

// A response is the outcome of a plain HTTP request.
type response struct {
	status int
	body   string
}

// send makes an HTTP request. The headers are pairs of a name and a value.
func send(method, url, body string, headers ...string) (response, error) {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return response{}, err
	}
	for pair := range slices.Chunk(headers, 2) {
		request.Header.Set(pair[0], pair[1])
	}
	received, err := (&http.Client{Timeout: testkit.Timeout}).Do(request)
	if err != nil {
		return response{}, err
	}
	defer received.Body.Close()
	content, err := io.ReadAll(received.Body)
	return response{received.StatusCode, string(content)}, err
}

// succeed makes an HTTP request that must return a 2xx status.
func succeed(t *testing.T, method, url, body string, headers ...string) string {
	t.Helper()
	received := Must(send(method, url, body, headers...))(t)
	if received.status/100 != 2 {
		t.Fatalf("%s %s returned %d: %s", method, url, received.status, received.body)
	}
	return received.body
}

func getJSON[T any](url string) (T, error) {
	var decoded T
	received, err := send("GET", url, "")
	if err != nil {
		return decoded, err
	}
	if received.status != http.StatusOK {
		return decoded, fmt.Errorf("GET %s returned %d: %s", url, received.status, received.body)
	}
	err = json.Unmarshal([]byte(received.body), &decoded)
	return decoded, err
}

// startBackend starts an HTTP server on 127.0.0.1 that responds with the text, and returns its port.
func startBackend(t *testing.T, text string) int {
	server := httptest.NewServer(http.HandlerFunc(func(writer http.ResponseWriter, _ *http.Request) {
		io.WriteString(writer, text)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().(*net.TCPAddr).Port
}

// awaitBackends waits until 20 consecutive requests through a proxy reach exactly the given backends.
func awaitBackends(t *testing.T, url string, want ...string) {
	t.Helper()
	becomes(t, "backends behind "+url, want, func() ([]string, error) {
		reached := map[string]bool{}
		for range 20 {
			received, err := send("GET", url, "")
			if err != nil {
				return nil, err
			}
			if received.status != http.StatusOK {
				return nil, fmt.Errorf("GET %s returned %d: %s", url, received.status, received.body)
			}
			reached[received.body] = true
		}
		return slices.Sorted(maps.Keys(reached)), nil
	})
}
