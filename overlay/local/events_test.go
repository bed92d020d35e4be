package local

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
)

func TestEventRequestReachesTheDaemon(t *testing.T) {
	want := event.Request{Since: time.Unix(1000, 0).UTC(), After: "cursor", Wait: time.Second, Local: true, Last: 5}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got, err := parseEventRequest(calls.To{Query: r.URL.Query()}); err != nil || got != want {
			t.Errorf("the daemon got %+v, %v; want %+v", got, err, want)
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, "{}")
	}))
	defer server.Close()

	client := NewClientBy(func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", server.Listener.Addr().String())
	})
	if _, err := client.Events(t.Context(), want); err != nil {
		t.Fatal(err)
	}
}
