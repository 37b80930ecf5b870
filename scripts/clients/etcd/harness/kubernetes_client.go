package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
)

// Paths of the collections in the default namespace.
const (
	ConfigMaps = "/api/v1/namespaces/default/configmaps"
	Secrets    = "/api/v1/namespaces/default/secrets"
)

// Object has the fields of a Kubernetes object, list or status that the checks use.
// client-go would multiply the build time for the few calls that they make.
type Object struct {
	APIVersion string   `json:"apiVersion,omitempty"`
	Kind       string   `json:"kind,omitempty"`
	Metadata   Metadata `json:"metadata"`
	Spec       any      `json:"spec,omitempty"`
	Items      []Object `json:"items,omitempty"`
	Code       int      `json:"code,omitempty"`
	Message    string   `json:"message,omitempty"`
}

// Metadata combines ObjectMeta and ListMeta. A resource version is a revision of the store.
type Metadata struct {
	Name               string            `json:"name,omitempty"`
	UID                string            `json:"uid,omitempty"`
	Labels             map[string]string `json:"labels,omitempty"`
	ResourceVersion    int64             `json:"resourceVersion,omitempty,string"`
	Continue           string            `json:"continue,omitempty"`
	RemainingItemCount int               `json:"remainingItemCount,omitempty"`
}

// Named returns an empty object with the given name.
func Named(name string) Object { return Object{Metadata: Metadata{Name: name}} }

// WatchEvent is one change of an object.
type WatchEvent struct {
	Type   string `json:"type"`
	Object Object `json:"object"`
}

// StatusError is an error response of the API server.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string { return fmt.Sprintf("status %d: %s", e.Code, e.Message) }

// StatusCode returns the HTTP status of an error response, and 0 for any other error.
func StatusCode(err error) int {
	var status *StatusError
	if errors.As(err, &status) {
		return status.Code
	}
	return 0
}

// Do sends a request with an optional JSON body and decodes the response.
func (s *APIServer) Do(ctx context.Context, method, path string, body any) (Object, error) {
	var object Object
	response, err := s.open(ctx, method, path, body)
	if err != nil {
		return object, err
	}
	defer response.Close()
	err = json.NewDecoder(response).Decode(&object)
	return object, err
}

// Text returns the response to a GET request.
func (s *APIServer) Text(ctx context.Context, path string) (string, error) {
	response, err := s.open(ctx, http.MethodGet, path, nil)
	if err != nil {
		return "", err
	}
	defer response.Close()
	text, err := io.ReadAll(response)
	return string(text), err
}

// Watch yields the changes of a collection after a resource version. The last item is an error.
func (s *APIServer) Watch(ctx context.Context, path string, after int64) iter.Seq2[WatchEvent, error] {
	return func(yield func(WatchEvent, error) bool) {
		response, err := s.open(ctx, http.MethodGet, fmt.Sprintf("%s?watch=1&resourceVersion=%d", path, after), nil)
		if err != nil {
			yield(WatchEvent{}, err)
			return
		}
		defer response.Close()
		for decoder := json.NewDecoder(response); ; {
			var event WatchEvent
			err := decoder.Decode(&event)
			if err == nil && event.Type == "ERROR" {
				err = &StatusError{Code: event.Object.Code, Message: event.Object.Message}
			}
			if !yield(event, err) || err != nil {
				return
			}
		}
	}
}

func (s *APIServer) open(ctx context.Context, method, path string, body any) (io.ReadCloser, error) {
	var encoded bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&encoded).Encode(body); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, s.url+path, &encoded)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	request.Header.Set("Content-Type", "application/json")
	response, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		message, _ := io.ReadAll(response.Body)
		return nil, &StatusError{Code: response.StatusCode, Message: fmt.Sprintf("%s %s: %s", method, path, message)}
	}
	return response.Body, nil
}
