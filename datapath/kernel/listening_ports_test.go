package kernel

import (
	"fmt"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// Listeners are found on the requested ports only. Connected sockets are not listeners.
func TestListeningPorts(t *testing.T) {
	h := newHost(t)
	ip(t, hostPath(h), "link", "set", "lo", "up")
	mustInNetns(t, hostPath(h), func() error {
		keep := func(c io.Closer, err error) {
			if err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(func() { c.Close() })
		}
		keep(net.Listen("tcp4", "0.0.0.0:80"))
		keep(net.Listen("tcp6", "[::]:81"))
		keep(net.Listen("tcp6", "[::1]:82"))
		keep(net.Listen("tcp4", "127.0.0.1:83"))
		keep(net.ListenPacket("udp4", "0.0.0.0:53"))
		keep(net.ListenPacket("udp6", "[::]:80"))
		keep(net.Dial("tcp4", "127.0.0.1:80"))
		keep(net.Dial("udp4", "127.0.0.1:53"))
		return nil
	})
	type ports = []datapath.PortForward
	for _, tc := range []struct {
		among ports
		want  []string
	}{
		{nil, []string{"tcp 80 0.0.0.0", "tcp 81 any", "tcp 82 ::1", "tcp 83 127.0.0.1", "udp 53 0.0.0.0", "udp 80 any"}},
		{ports{{Proto: "tcp", Port: 81, Count: 2}}, []string{"tcp 81 any", "tcp 82 ::1"}},
		{ports{{Proto: "tcp", Port: 83}, {Proto: "tcp", Port: 80}}, []string{"tcp 80 0.0.0.0", "tcp 83 127.0.0.1"}},
		{ports{{Proto: "udp", Port: 80}, {Proto: "tcp", Port: 65535}, {Proto: "sctp", Port: 80}}, []string{"udp 80 any"}},
	} {
		found, err := h.ListeningPorts(tc.among...)
		must(t, err)
		var got []string
		for _, p := range found {
			at := "any"
			if p.At.IsValid() {
				at = p.At.String()
			}
			got = append(got, fmt.Sprint(p.Proto, " ", p.Port, " ", at))
		}
		if slices.Sort(got); !slices.Equal(got, tc.want) {
			t.Errorf("among %v: got %q, want %q", tc.among, got, tc.want)
		}
	}
}
