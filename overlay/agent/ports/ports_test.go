package ports

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

var blue = overlay.Network{NetworkSpec: overlay.NetworkSpec{
	Name: "blue", Driver: overlay.DriverOverlay, IPv4: true,
	Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/24")}},
}}

// A workload gets the requested port, its previous one, or the first free one.
func TestChoose(t *testing.T) {
	tcp := func(port uint16) overlay.Publish {
		return overlay.Publish{Proto: "tcp", Port: port, Target: 80}
	}
	first := uint16(overlay.FirstDynamicPort)
	for _, tt := range []struct {
		name    string
		req     Request
		port    uint16
		wantErr string // part of the expected error, if any
	}{
		{"requested port", Request{Ports: []overlay.Publish{tcp(8080)}}, 8080, ""},
		{"first dynamic port", Request{Ports: []overlay.Publish{tcp(0)}}, first, ""},
		{"first free dynamic port", Request{
			Ports: []overlay.Publish{tcp(0)}, InUse: []Holder{{Publish: tcp(first), Owner: "db"}},
		}, first + 1, ""},
		{"previous port", Request{
			Ports: []overlay.Publish{tcp(0)}, Previous: []overlay.Publish{tcp(first + 9)},
		}, first + 9, ""},
		{"port of another workload", Request{
			Ports: []overlay.Publish{tcp(80)}, InUse: []Holder{{
				Publish: tcp(80),
				Owner:   "workload db",
			}},
		}, 0, "in use by workload db"},
		{"port of a host process", Request{
			Ports: []overlay.Publish{tcp(80)}, InUse: HostListeners([]datapath.Port{{
				Proto: "tcp",
				Port:  80,
			}}),
		}, 0, "in use by process nginx"},
	} {
		tt.req.Network, tt.req.ProcessName = blue, func(datapath.Port) string { return "nginx" }
		got, err := tt.req.Choose()
		switch {
		case tt.wantErr != "":
			if err == nil || !strings.Contains(err.Error(), tt.wantErr) {
				t.Errorf("%s: got %v, %v; want error %q", tt.name, got, err, tt.wantErr)
			}
		case err != nil || len(got) != 1 || got[0].Port != tt.port:
			t.Errorf("%s: got %v, %v; want port %d", tt.name, got, err, tt.port)
		}
	}
}

// A port is active from the second time it is seen until HoldTime after the last.
func TestListening(t *testing.T) {
	l, at := Listening{}, time.Unix(1e9, 0)
	sshd := []datapath.Port{{Proto: "tcp", Port: 22}}
	for i, step := range []struct {
		after   time.Duration
		bound   []datapath.Port
		changed int
		active  int
	}{
		{0, sshd, 0, 0},
		{time.Second, sshd, 1, 1},
		{2 * time.Second, nil, 0, 1},
		{time.Second + HoldTime, nil, 1, 0},
	} {
		changed := l.Update(at.Add(step.after), step.bound, false)
		if len(changed) != step.changed || len(l.Ports()) != step.active {
			t.Errorf("poll %d: changed %v, active %v; want %d and %d ports", i, changed, l.Ports(), step.changed, step.active)
		}
	}
}
