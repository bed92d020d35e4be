package kernel

import (
	"encoding/binary"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// ethtoolValue runs a command that takes a struct ethtool_value, and returns the resulting value.
func ethtoolValue(t *testing.T, path, link string, command, value uint32) uint32 {
	t.Helper()
	b := binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, command), value)
	mustInNetns(t, path, func() error { return rtnl.Ethtool(link, b) })
	return binary.NativeEndian.Uint32(b[4:])
}

// Offloads are off over kernel WireGuard, also on the links of an earlier release, and on over wireguard-go.
func TestTunnelOffloads(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2))
	s.checkTraffic(t, 0, 1)
	n, f := s.nodes[0], s.stream(t, 0, 1, 5*time.Millisecond)
	wantOn := encryption() != "kernel, <nil>"

	for _, o := range []struct {
		ns, link string
		get, set uint32
	}{
		{datapathtest.Tunnels.Name, n.o.Tunnel(0), unix.ETHTOOL_GSG, unix.ETHTOOL_SSG},
		{"heddle-n1", "vx0", unix.ETHTOOL_GGRO, unix.ETHTOOL_SGRO},
	} {
		isRight := func() bool { return ethtoolValue(t, n.dir.Path(o.ns), o.link, o.get, 0) != 0 == wantOn }
		if !isRight() {
			t.Errorf("the offload of the new link %s is on: %v, want %v", o.link, !wantOn, wantOn)
		}
		ethtoolValue(t, n.dir.Path(o.ns), o.link, o.set, 1)
		n.loop.Resync()
		waitFor(t, "the offload of "+o.link, isRight)
	}

	transfer(t, s.endpoints[0], s.endpoints[1], s.endpoints[1].IPv4())
	if lost := f.lost(); lost != 0 {
		t.Errorf("%d packets were lost", lost)
	}
}
