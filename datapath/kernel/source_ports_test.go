package kernel

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/tracked"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The test uses the 424 ports from 600, which NAT keeps within their range.
func TestHalfClosedConnectionsYieldTheirPorts(t *testing.T) {
	n, outside, w1, _ := newPublishingNode(t)
	n.publish(t)
	network := n.dir.Path("heddle-n1")
	l, err := inNetns(t, outside, func() (net.Listener, error) { return net.Listen("tcp", ":81") })
	must(t, err)
	defer l.Close()

	var clients, servers []net.Conn
	open := func(count int, halfClosed bool) {
		for range count {
			client, err := dialFromPort(t, w1.Path, 600+len(clients), "10.99.0.2:81", testenv.Timeout)
			must(t, err)
			server, err := l.Accept()
			must(t, err)
			t.Cleanup(func() { client.Close(); server.Close() })
			clients, servers = append(clients, client), append(servers, server)
			if halfClosed {
				must(t, client.(*net.TCPConn).CloseWrite())
			}
		}
	}
	keeper := tracked.Keeper{Host: n.Tracked(), Wanted: n.loop.Wanted, Log: slog.New(slog.DiscardHandler)}

	const established, old, young = 10, 75, 255
	open(established, false)
	open(old, true)
	checkHalfClosed(t, network, 81, old, true)
	waitFor(t, "the entries to age", func() bool {
		entries := run(t, network, "cat", "/proc/net/nf_conntrack")
		return !strings.Contains(entries, "432000 CLOSE_WAIT") && !strings.Contains(entries, "431999 CLOSE_WAIT")
	})
	keeper.Poll(time.Now())
	open(young, true)
	checkHalfClosed(t, network, 81, old+young, true)

	keeper.Poll(time.Now().Add(time.Minute))
	for _, path := range []string{network, hostPath(n.host)} {
		if left := strings.Count(run(t, path, "cat", "/proc/net/nf_conntrack"), "dport=81 "); left != established+young {
			t.Errorf("%s has %d entries, want %d", path, left, established+young)
		}
	}
	for i, server := range servers {
		if i < established || i >= established+old {
			fmt.Fprint(server, "!")
			wantReadError(t, clients[i], nil)
		}
	}
}
