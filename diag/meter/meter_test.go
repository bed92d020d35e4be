//go:build linux

package meter

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// fakeKernel has one workload, web, whose interface carries 10 bytes a second out and 20 in.
type fakeKernel struct{ began time.Time }

func (k fakeKernel) LinkTraffic(ns datapath.NS) (map[string]datapath.LinkTraffic, error) {
	if ns.Path != "/run/netns/web" {
		return nil, context.Canceled
	}
	s := uint64(time.Since(k.began) / time.Second)
	return map[string]datapath.LinkTraffic{"eth0": {ReceivedBytes: 20 * s, SentBytes: 10 * s}}, nil
}

func (fakeKernel) ReceivedPackets(ns datapath.NS) (map[string]uint64, error) {
	if ns.Path != "/run/netns/heddle-blue" {
		return nil, nil
	}
	return map[string]uint64{"br0": 9, "ep-web": 7, "ep-idle": 0}, nil
}

func (k fakeKernel) Connections(datapath.NS) ([]sockdiag.Connection, error) {
	at := netip.MustParseAddrPort
	return []sockdiag.Connection{
		{Local: at("10.0.0.2:40000"), Peer: at("10.0.0.3:80"), Sent: 5, Received: 7},
		{Local: at("10.0.0.2:40001"), Peer: at("10.0.0.3:80"), Sent: 1, Received: 1},
		{Local: at("10.0.0.2:80"), Peer: at("198.51.100.7:5555"), Sent: 100},
		{Local: at("127.0.0.1:80"), Peer: at("127.0.0.1:5555"), Sent: 100},
	}, nil
}

func (fakeKernel) ServerPorts(datapath.NS) (map[uint16]bool, error) {
	return map[uint16]bool{80: true}, nil
}

func (fakeKernel) SampleFlows(datapath.NS, string) (hostinfo.Sampler, error) {
	return nil, errors.ErrUnsupported
}

func web(context.Context) ([]overlay.Endpoint, error) {
	return []overlay.Endpoint{
		{
			ID: "web", NetworkID: "blue", Namespace: "/run/netns/web", Interface: "eth0",
			State: overlay.EndpointReady, IPv4: netip.MustParsePrefix("10.0.0.2/24"),
		},
		{ID: "gone", NetworkID: "blue", State: overlay.EndpointLost},
	}, nil
}

func TestHistoryCoversOneHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New(fakeKernel{time.Now()}, web)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- m.Run(ctx) }()
		read := func() traffic.Reading {
			synctest.Wait()
			got, err := m.Read(ctx)
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
		time.Sleep(2*time.Minute + time.Second)
		want := []traffic.History{{
			Network: "blue", Received: []uint64{1200, 1200}, Sent: []uint64{600, 600},
		}}
		if got := read().History; !reflect.DeepEqual(got, want) {
			t.Errorf("after two minutes: %v, want %v", got, want)
		}
		time.Sleep(2 * time.Hour)
		if got := len(read().History[0].Sent); got != traffic.HistoryMinutes {
			t.Errorf("after two hours: got %d minutes of history", got)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestConversations(t *testing.T) {
	got, err := New(fakeKernel{time.Now()}, web).Read(t.Context())
	want := []traffic.Conversation{
		{Endpoint: "web", Peer: netip.MustParseAddr("198.51.100.7"), Connections: 1, Sent: 100},
		{
			Endpoint: "web", Peer: netip.MustParseAddr("10.0.0.3"), Connections: 2,
			Sent: 6, Received: 8,
		},
	}
	if err != nil || !reflect.DeepEqual(got.Conversations, want) {
		t.Errorf("got %v, %v, want %v", got.Conversations, err, want)
	}
}

func TestSentPackets(t *testing.T) {
	got := New(fakeKernel{}, web).SentPackets([]overlay.Endpoint{
		{ID: "web", NetworkID: "blue"}, {ID: "idle", NetworkID: "blue"}, {ID: "attaching", NetworkID: "blue"}, {ID: "macvlan", NetworkID: "lan"},
	})
	if want := map[overlay.EndpointID]uint64{"web": 7, "idle": 0}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
