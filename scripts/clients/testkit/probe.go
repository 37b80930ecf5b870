package testkit

import (
	"fmt"
	"io"
	"net/http"
	"time"
)

// Probe requires status 200 from an HTTP GET.
func Probe(url string) error {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body)
		return fmt.Errorf("GET %s returned %d: %s", url, response.StatusCode, body)
	}
	return nil
}
