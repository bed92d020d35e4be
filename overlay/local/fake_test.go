package local_test

import (
	"context"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
)

// startFakeDaemon serves canned responses through the real handler on a temporary socket.
func startFakeDaemon() (socket string, stop func()) {
	dir, err := os.MkdirTemp("", "heddle")
	if err != nil {
		log.Fatal(err)
	}
	socket = filepath.Join(dir, "heddle.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Handler: local.NewHandler(fakeNode{})}
	go server.Serve(l)
	return socket, func() {
		server.Close()
		os.RemoveAll(dir)
	}
}

// fakeNode and fakeCluster implement only the methods that the examples call.
type (
	fakeNode    struct{ local.Node }
	fakeCluster struct{ calls.Cluster }
)

func (fakeNode) Cluster() calls.Cluster { return fakeCluster{} }

func (fakeNode) Attach(_ context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	return overlay.AttachReply{Endpoint: overlay.Endpoint{
		Name: r.Name, NetworkName: r.Network, IPv4: netip.MustParsePrefix("10.64.0.2/24"),
	}}, r.Validate()
}

func (fakeNode) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	return overlay.DetachReply{}, r.Validate()
}

func (fakeNode) Events(_ context.Context, r event.Request) (event.Page, error) {
	page := event.Page{Next: "2"}
	if r.After != page.Next {
		page.Events = []event.Event{
			{Kind: event.Network, Name: "blue", Action: "created"},
			{Kind: event.Endpoint, Name: "web", Action: "attached"},
		}
	}
	return page, nil
}

func (fakeCluster) CreateNetwork(_ context.Context, s overlay.NetworkSpec) (overlay.NetworkRow, error) {
	return overlay.NetworkRow{Name: s.Name, Driver: s.Driver}, s.ValidateNew()
}

func (fakeCluster) Network(_ context.Context, ref string) (overlay.NetworkRow, error) {
	return overlay.NetworkRow{}, overlay.Errorf(overlay.NotFound, "network %q not found", ref)
}
