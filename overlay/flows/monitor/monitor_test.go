//go:build linux

package monitor

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nflog"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/policy"
)

const blue = overlay.NetworkID("0123456789abcdef0123456789abcdef")

var (
	ip       = netip.MustParseAddr
	webAddr  = ip("10.0.0.2")
	dbAddr   = ip("10.0.0.3")
	nodeAddr = ip("198.51.100.1")
	webMAC   = overlay.MAC{2, 0, 0, 0, 0, 2}
	dbMAC    = overlay.MAC{2, 0, 0, 0, 0, 3}
)

// fixture is a node with the workload web, in a network whose workload db is on another node. It is
// its own Kernel, with the semantics of sets before Linux 6.12.
type fixture struct {
	*Monitor
	t           *testing.T
	table       *zone.Table
	set         map[datapath.ResolvedKey]time.Time
	err         error
	engine      observed.Engine // web's
	connections []sockdiag.Connection
}

func (f *fixture) PolicyCounters(datapath.NS) (datapath.PolicyCounters, error) {
	return datapath.PolicyCounters{Omitted: 100}, nil
}

func (f *fixture) Connections(datapath.NS) ([]sockdiag.Connection, error) { return f.connections, nil }

func (f *fixture) ServerPorts(datapath.NS) (map[uint16]bool, error) {
	return map[uint16]bool{80: true}, nil
}

func (f *fixture) ChangeResolved(_ datapath.NS, all []datapath.ResolvedChange) error {
	for _, c := range all {
		switch {
		case f.err != nil:
		case c.Timeout == 0:
			delete(f.set, c.ResolvedKey)
		case c.Renew || !f.set[c.ResolvedKey].After(time.Now()):
			f.set[c.ResolvedKey] = time.Now().Add(c.Timeout)
		}
	}
	return f.err
}

func run(t *testing.T, name, text string, test func(*fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{t: t, set: map[datapath.ResolvedKey]time.Time{}}
			f.Monitor = New(Config{Kernel: f, Log: slog.New(slog.DiscardHandler), Cluster: func() Cluster {
				return Cluster{Names: map[overlay.NodeID]string{"a": "a", "b": "b"}, Hosts: map[netip.Addr]bool{nodeAddr: true}}
			}})
			defer f.Close()
			f.apply(text, "e1")
			test(f)
		})
	})
}

// apply sets the policy, or removes it if text is empty, and the ID of web's endpoint.
func (f *fixture) apply(text string, web overlay.EndpointID) {
	n := overlay.Network{ID: blue, NetworkSpec: overlay.NetworkSpec{
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.0.0.0/24"), Gateway: ip("10.0.0.1")}},
	}}
	if text != "" {
		p, err := policy.Parse([]byte(text))
		if err != nil {
			f.t.Fatal(err)
		}
		n = n.WithPolicy(p, 1)
	}
	f.table = (*zone.Table)(nil).Next(zone.Input{
		Self: "a",
		Networks: []zone.Network{{Network: n, Claims: []*overlay.Claim{{Record: overlay.Record{
			Endpoint: "e9", Owner: "b", Workload: "db", MAC: dbMAC, IPs: []netip.Addr{dbAddr}, Tags: []string{"db"},
		}}}}},
		Local: []zone.Endpoint{{
			ID: web, Network: blue, Workload: "web", IPs: []netip.Addr{webAddr}, Tags: []string{"web"},
			Namespace: datapath.NS{Path: "web"}, NIC: zone.NIC{MAC: webMAC}, Observed: observed.Workload{Engine: f.engine},
		}},
	})
	f.SetTable(f.table)
	f.Sync()
}

func (f *fixture) web() *zone.Client { return f.table.Client(blue, webAddr) }

func (f *fixture) resolve(name string, ttl time.Duration, addrs ...netip.Addr) {
	f.t.Helper()
	a := dns.Answer{Addrs: map[netip.Addr]time.Duration{}}
	for _, addr := range addrs {
		a.Addrs[addr] = ttl
	}
	if err := f.Resolved(f.web(), name, a); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantOpen(when string, want ...string) {
	f.t.Helper()
	var got []string
	for key, until := range f.set {
		if until.After(time.Now()) && key.Client == datapath.MAC(webMAC) {
			got = append(got, key.Addr.String())
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		f.t.Errorf("%s: %q are open, want %q", when, got, want)
	}
}

func (f *fixture) log(p nflog.Packet) {
	time.Sleep(time.Millisecond)
	f.network(blue).observe(f.view.Load(), blue, p, time.Now())
}

func (f *fixture) wantFlows(r flows.Query, want ...string) flows.Report {
	f.t.Helper()
	r.Network = string(blue)
	report := f.Read("a", r)
	var got []string
	for _, x := range report.Flows {
		got = append(got, fmt.Sprintf("%s %s > %s %s x%d", x.Verdict, x.From, x.To, x.Service(), x.Count))
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("got flows %q, want %q", got, want)
	}
	return report
}

func syn(prefix string, to netip.Addr, port uint16) nflog.Packet {
	return nflog.Packet{Prefix: prefix, SrcMAC: datapath.MAC(webMAC), Src: webAddr, Dst: to, Proto: 6, SrcPort: 40000, DstPort: port, Opens: true}
}

const (
	audit   = "mode = \"audit\"\n"
	enforce = "mode = \"enforce\"\n"
	byName  = "[[allow]]\nfrom = [\"tag:web\"]\nto = [\"dns:*.example.com\"]\nports = [\"443\"]\n"
)

func TestAdmit(t *testing.T) {
	for _, c := range []struct {
		text, name string
		want       dns.Admission
	}{
		{audit, "x.test", dns.Forward},
		{enforce, "x.test", dns.Refuse},
		{enforce + byName, "a.b.example.com", dns.ForwardFromHost},
		{enforce + byName, "example.com", dns.Refuse},
		{enforce + byName, "notexample.com", dns.Refuse},
		{enforce + "[[allow]]\nfrom = [\"tag:db\"]\nto = [\"outside\"]", "x.test", dns.Refuse},
		{enforce + "[[allow]]\nfrom = [\"*\"]\nto = [\"outside\"]", "x.test", dns.ForwardFromHost},
		{enforce + byName + "[[allow]]\nfrom = [\"*\"]\nto = [\"192.0.2.53\"]\nports = [\"53/udp\"]", "a.example.com", dns.Forward},
	} {
		run(t, c.name, c.text, func(f *fixture) {
			if got := f.Admit(f.web(), c.name); got != c.want {
				f.t.Errorf("got %d, want %d under\n%s", got, c.want, c.text)
			}
		})
	}
}

// A container keeps its own DNS servers if its queries leave through a bridge, but not its choice of names.
func TestAdmitBesideBridge(t *testing.T) {
	for bridge, want := range map[string]dns.Admission{"app_default": dns.Forward, "www_default": dns.ForwardFromHost} {
		run(t, bridge, "", func(f *fixture) {
			f.engine = observed.NewEngine([]observed.EngineNetwork{
				{Name: "blue", Addrs: []netip.Addr{webAddr}},
				{Name: bridge, Addrs: []netip.Addr{ip("172.18.0.2")}},
			})
			f.apply(enforce+byName, "e1")

			if got := f.Admit(f.web(), "a.example.com"); got != want {
				f.t.Errorf("got %d for an allowed name, want %d", got, want)
			}
			if got := f.Admit(f.web(), "x.test"); got != dns.Refuse {
				f.t.Errorf("got %d for another name, want a refusal", got)
			}
		})
	}
}

func TestResolvedAddresses(t *testing.T) {
	one, two := ip("192.0.2.1"), ip("2001:db8::2")
	run(t, "open for the TTL and at least a minute", enforce+byName, func(f *fixture) {
		f.resolve("a.example.com", 0, one)
		f.resolve("b.example.com", time.Hour, two)
		f.resolve("c.example.com", 0, two)
		time.Sleep(minOpen - time.Second)
		f.resolve("a.example.com", 0, one)
		time.Sleep(minOpen)
		f.wantOpen("a minute after the second answer", "192.0.2.1", "2001:db8::2")
		time.Sleep(timeoutSlack)
		f.wantOpen("after the short TTL", "2001:db8::2")
		time.Sleep(time.Hour)
		f.wantOpen("after the long TTL")
	})
	internal := []netip.Addr{ip("192.168.0.1"), ip("169.254.169.254"), ip("127.0.0.1"), ip("10.0.0.1"), dbAddr, nodeAddr}
	run(t, "private addresses", enforce+byName, func(f *fixture) {
		f.resolve("a.example.com", 0, append(internal, one)...)
		f.wantOpen("by default", "192.0.2.1")
	})
	run(t, "private rule", enforce+byName+"private = true\n", func(f *fixture) {
		f.resolve("a.example.com", 0, internal...)
		f.wantOpen("with private", "192.168.0.1")
	})
	run(t, "CNAME targets", enforce+byName, func(f *fixture) {
		if err := f.Resolved(f.web(), "a.example.com", dns.Answer{Aliases: map[string]time.Duration{"cdn.test": 0}}); err != nil {
			f.t.Fatal(err)
		}
		during := f.Admit(f.web(), "cdn.test")
		f.resolve("cdn.test", 0, one)
		f.wantOpen("after the target was resolved", "192.0.2.1")
		time.Sleep(minOpen)
		if after := f.Admit(f.web(), "cdn.test"); during == dns.Refuse || after != dns.Refuse {
			f.t.Errorf("the target's admission is %d during the TTL and %d after it", during, after)
		}
	})
	run(t, "bounded", enforce+byName, func(f *fixture) {
		for a, i := two, 0; i < maxAddrs+5; a, i = a.Next(), i+1 {
			time.Sleep(time.Millisecond)
			f.resolve("a.example.com", 0, a)
		}
		key := datapath.ResolvedKey{Client: datapath.MAC(webMAC), Addr: two, Name: datapath.NameID("*.example.com")}
		if _, hasOldest := f.set[key]; len(f.set) != maxAddrs || hasOldest {
			f.t.Errorf("%d addresses are open; the oldest: %v", len(f.set), hasOldest)
		}
	})
	run(t, "a new rule opens cached answers and those in use", audit, func(f *fixture) {
		f.resolve("a.example.com", time.Hour, one)
		f.resolve("b.example.com", 0, two, ip("192.0.2.3"))
		time.Sleep(10 * time.Minute)
		p := syn(datapath.PolicyAudited, two, 443)
		p.Opens = false
		f.log(p)
		f.wantOpen("without a rule")
		f.apply(enforce+byName, "e1")
		f.wantOpen("with the rule", "192.0.2.1", "2001:db8::2")
		f.apply(enforce+byName, "e2")
		f.wantOpen("for the next endpoint with the MAC")
	})
	run(t, "a failed write is reported and repeated", enforce+byName, func(f *fixture) {
		f.err = errors.New("the set is full")
		if f.Resolved(f.web(), "a.example.com", dns.Answer{Addrs: map[netip.Addr]time.Duration{one: 0}}) == nil {
			f.t.Error("the answer was released although its address is closed")
		}
		f.err = nil
		f.Sync()
		f.wantOpen("after the retry", "192.0.2.1")
	})
}

func TestFlowLog(t *testing.T) {
	const webToDB = "web (10.0.0.2) > db (10.0.0.3) "
	run(t, "names, filters and the cursor", enforce+byName, func(f *fixture) {
		f.resolve("a.example.com", 0, ip("192.0.2.1"))
		f.log(syn(datapath.PolicyAllowed, ip("192.0.2.1"), 443))
		f.log(syn(datapath.PolicyDenied, nodeAddr, 22))
		f.log(syn(datapath.PolicyDenied, dbAddr, 22))
		r := f.wantFlows(flows.Query{}, "allowed web (10.0.0.2) > a.example.com (192.0.2.1) 443/tcp x1",
			"denied web (10.0.0.2) > host (198.51.100.1) 22/tcp x1", "denied "+webToDB+"22/tcp x1")
		f.log(syn(datapath.PolicyAllowed, ip("192.0.2.1"), 443))
		f.log(syn(datapath.PolicyDenied, dbAddr, 22))
		time.Sleep(time.Second)
		f.Refused(f.web(), "x.test")
		f.wantFlows(flows.Query{After: r.Next, Denied: true}, "denied "+webToDB+"22/tcp x2", "denied web (10.0.0.2) > x.test DNS lookup x1")
		f.apply("", "e1")
		if f.wantFlows(flows.Query{}); len(f.networks) > 0 || f.Sync() {
			f.t.Error("a network without a policy has state")
		}
	})
	run(t, "replies of connections that predate the policy", audit, func(f *fixture) {
		f.log(nflog.Packet{Prefix: datapath.PolicyAudited, Src: dbAddr, Dst: webAddr, Proto: 6, SrcPort: 5432, DstPort: 40000})
		f.log(nflog.Packet{Prefix: datapath.PolicyAudited, Src: dbAddr, Dst: webAddr, Proto: 1, Answers: true})
		f.wantFlows(flows.Query{}, "audited "+webToDB+"5432/tcp x1")
	})
	run(t, "a scan does not evict allowed flows", enforce, func(f *fixture) {
		f.log(syn(datapath.PolicyAllowed, dbAddr, 5432))
		for port := range uint16(maxFlows + 7) {
			f.log(syn(datapath.PolicyDenied, dbAddr, port+1))
		}
		if r := f.Read("a", flows.Query{}); len(r.Flows) != maxFlows+1 || r.Flows[0].Verdict != flows.Allowed || r.Omitted != 107 {
			f.t.Errorf("got %d flows, starting with %+v, and %d omitted", len(r.Flows), r.Flows[0], r.Omitted)
		}
	})
	run(t, "established connections without a policy", "", func(f *fixture) {
		for _, ends := range [][2]string{
			{"10.0.0.2:40000", "10.0.0.3:5432"},
			{"10.0.0.2:40001", "10.0.0.3:5432"},
			{"10.0.0.2:80", "192.0.2.9:1234"},
			{"10.0.0.2:80", "10.0.0.1:50000"},
			{"10.9.0.2:40000", "10.9.0.3:1"}, // a health check, and another network
		} {
			f.connections = append(f.connections, sockdiag.Connection{Local: netip.MustParseAddrPort(ends[0]), Peer: netip.MustParseAddrPort(ends[1])})
		}
		f.wantFlows(flows.Query{Established: true}, "established 192.0.2.9 > web (10.0.0.2) 80/tcp x1", "established "+webToDB+"5432/tcp x2")
	})
}
