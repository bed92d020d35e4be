package httpjson

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"
)

// Clients that opt in receive progress messages before the response.
func TestInterim(t *testing.T) {
	progress := make(chan string, 1)
	s := httptest.NewServer(Interim(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		Waiting(r.Context(), "a manager")
		if r.URL.Path == "/progress" {
			select {
			case what := <-progress:
				if what != "a manager" {
					t.Errorf("progress message = %q", what)
				}
			case <-time.After(10 * time.Second):
				t.Error("the client received no progress message")
			}
		}
		Write(w, 7, nil)
	})))
	defer s.Close()
	for _, path := range []string{"/progress", "/plain"} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if path == "/progress" {
			r = RequestInterim(r, func(what string) { progress <- what })
		}
		resp, err := s.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		var n int
		if err := Decode(resp, &n); err != nil || n != 7 || resp.Header.Get(waitingHeader) != "" {
			t.Errorf("%s: %d, %v, %v", path, n, err, resp.Header)
		}
		resp.Body.Close()
	}
}

func TestInterimFromSeveralGoroutines(t *testing.T) {
	const messages = 200
	s := httptest.NewServer(Interim(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var steps sync.WaitGroup
		for range messages {
			steps.Go(func() { Waiting(r.Context(), "a manager") })
		}
		steps.Wait()
		Write(w, 7, nil)
	})))
	defer s.Close()

	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	received := 0
	resp, err := s.Client().Do(RequestInterim(r, func(string) { received++ }))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if received != messages {
		t.Errorf("got %d progress messages, want %d", received, messages)
	}
}
