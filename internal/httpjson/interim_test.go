package httpjson

import (
	"net/http"
	"net/http/httptest"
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
