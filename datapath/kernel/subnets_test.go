package kernel

import (
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// Published ports are reachable from the host and its segment even if the segment overlaps the
// network's subnet.
func TestPublishedPortsWithOverlappingHostSubnet(t *testing.T) {
	n, client, w1, _ := newPublishingNode(t)
	host := hostPath(n.host)
	n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}, datapathtest.Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: []int{1}})
	for path, at := range map[string]string{host: "1", client: "2"} { // added after the network exists
		ip(t, path, "addr", "add", "10.64.7."+at+"/24", "dev", "eth0")
		ip(t, path, "addr", "add", "fd00:64::7:"+at+"/112", "dev", "eth0", "nodad")
	}
	serveIdentity(t, host, "host", 7001)
	waitFor(t, "a reply from the host's new address", func() bool {
		_, _, err := requestWithin(t, time.Second, client, "tcp", "[fd00:64::7:1]:7001")
		return err == nil
	})
	for _, tt := range []struct{ from, to, seen string }{
		{client, "10.64.7.1:8080", "169.254.128.0"},
		{client, "[fd00:64::7:1]:8080", "fd68::"},
		{client, "10.99.0.1:8080", "10.99.0.2"},
		{host, "10.64.7.1:8080", "169.254.128.0"},
		{host, "[fd00:64::7:1]:8080", "fd68::"},
		{w1.Path, "10.99.0.1:8080", "169.254.128.0"},
	} {
		for _, proto := range []string{"tcp", "udp"} {
			if name, seen, err := requestFrom(t, tt.from, proto, tt.to); err != nil || name != "w1" || seen.String() != tt.seen {
				t.Errorf("%s over %s: got backend %q, source %s, %v; want w1, source %s", tt.to, proto, name, seen, err, tt.seen)
			}
		}
	}
}
