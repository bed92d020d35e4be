package httpjson

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// An endless response is read only up to the limit.
func TestBound(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, `["`)
		for err := error(nil); err == nil; {
			_, err = io.WriteString(w, strings.Repeat("x", 1<<10))
		}
	}))
	resp, err := s.Client().Get(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	LimitResponse(resp)
	var all []string
	if err := Decode(resp, &all); overlay.KindOf(err) != overlay.Exhausted || !strings.Contains(err.Error(), "1048576 bytes") {
		t.Errorf("Decode = %v, want an error that names the size limit", err)
	}
	resp.Body.Close()
	s.Close()
}

// Decode drains the body even if the result is discarded. Otherwise every request would need a new
// connection, and between nodes a TLS handshake.
func TestDecodeReusesConnection(t *testing.T) {
	opened := 0
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		Write(w, strings.Repeat("x", 64<<10), nil)
	}))
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			opened++
		}
	}
	s.Start()
	for _, into := range []any{nil, new(string), nil, new(string)} {
		resp, err := s.Client().Get(s.URL)
		if err != nil {
			t.Fatal(err)
		}
		if err := Decode(resp, into); err != nil {
			t.Error(err)
		}
		resp.Body.Close()
	}
	s.Close()
	if opened != 1 {
		t.Errorf("4 requests used %d connections, want 1", opened)
	}
}
