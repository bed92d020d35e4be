package dashboard

import (
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// companyServices lists 50 services as "NETWORK NAME PORT SERVER...". A server with "!" is denied, and
// "+" publishes the service.
const companyServices = `
	shop edge 443 + storefront mobile-api
	shop storefront 3000 catalog cart checkout search auth
	shop mobile-api 3000 catalog cart auth !orders-db
	shop catalog 8080 catalog-db cache
	shop cart 8080 cache
	shop checkout 8080 orders payments cart shipping
	shop search 8080 search-index
	shop auth 8080 users-db cache
	shop orders 8080 orders-db queue
	shop payments 8080 internet
	shop shipping 8080 queue internet
	shop mailer 8080 queue internet
	shop recommendations 8080 catalog search-index
	shop catalog-db 5432
	shop orders-db 5432 !checkout
	shop users-db 5432
	shop cache 6379 cache
	shop queue 5672
	shop search-index 9200
	shop exporter 9100 catalog-db orders-db users-db cache queue search-index edge
	data ingest 8443 + kafka
	data kafka 9092 kafka zookeeper
	data zookeeper 2181
	data enricher 8080 kafka geoip warehouse
	data geoip 8080
	data warehouse 9000 object-store
	data object-store 9000
	data reports 8080 + warehouse reports-db
	data reports-db 5432
	data scheduler 8080 warehouse reports-db
	ops grafana 3000 + prometheus loki
	ops prometheus 9090 alertmanager blackbox
	ops loki 3100
	ops alertmanager 9093 internet
	ops blackbox 9115 internet
	ops log-shipper 9080 loki
	git forge 3000 + forge-db forge-cache
	git forge-db 5432
	git forge-cache 6379
	git runner 8080 forge registry
	git registry 5000
	wiki wiki 3000 + wiki-db
	wiki wiki-db 3306
	chat chat 8065 + chat-db
	chat chat-db 5432
	office vault 8200
	office ldap 636
	office backups 8000
	office print-server 631
	office a-service-with-a-name-that-is-much-too-long-for-its-box 80`

// company is a cluster of 100 nodes that runs companyServices.
type company struct{ fakeCluster }

func (c company) Snapshot(context.Context) (s Snapshot, _ error) {
	s.At, s.Node, s.Role = time.Now(), "host-0", overlay.Manager
	for n := range 100 {
		name := fmt.Sprint("host-", n)
		s.Nodes = append(s.Nodes, overlay.NodeRow{ID: overlay.NodeID(name), Name: name, Status: "ready", Role: overlay.Worker})
	}

	lines := strings.Split(strings.TrimSpace(companyServices), "\n")
	for i, line := range lines {
		f := strings.Fields(line)
		port, _ := strconv.ParseUint(f[2], 10, 16)
		addService(&s, overlay.NetworkID(f[0]), f[1], uint16(port), 1+i*5%12)
	}
	s.Networks[0].Policy = overlay.PolicySummary{Mode: overlay.PolicyEnforce, Rules: 30}
	s.Services[3].Backends[0].Used, s.Services[3].Backends[0].Out = false, "starting"

	s.Traffic = []traffic.Reading{{Node: "host-0", At: s.At}}
	for i, line := range lines {
		for _, server := range strings.Fields(line)[3:] {
			c.connect(&s, &s.Services[i], server)
		}
	}
	return s, nil
}

func addService(s *Snapshot, network overlay.NetworkID, name string, port uint16, replicas int) {
	if len(s.Networks) == 0 || s.Networks[len(s.Networks)-1].ID != network {
		s.Networks = append(s.Networks, overlay.NetworkRow{ID: network, Name: string(network), Driver: "overlay"})
	}

	row := overlay.ServiceRow{
		ID: overlay.ServiceID(name), Name: name, NetworkID: network, Network: string(network),
		Ports:  []overlay.ServicePort{{Proto: "tcp", Port: port, Target: port}},
		Health: overlay.Health{Kind: overlay.HealthHTTP, Path: "/ready"},
	}
	for r := range replicas {
		node := s.Nodes[len(s.Endpoints)%len(s.Nodes)]
		ip := netip.AddrFrom4([4]byte{10, 64, byte(len(s.Services)), byte(r + 2)})
		e := overlay.Endpoint{
			ID: overlay.EndpointID(fmt.Sprint(name, r)), Name: name + "-1", Node: node.ID, NodeName: node.Name,
			NetworkID: network, NetworkName: string(network), IPv4: netip.PrefixFrom(ip, 16),
		}
		s.Endpoints = append(s.Endpoints, e)
		row.Backends = append(row.Backends, overlay.BackendRow{
			Endpoint: e.ID, Workload: e.Name, Node: node.Name, NodeID: node.ID, IPs: []netip.Addr{ip}, Used: true,
		})
	}
	s.Services = append(s.Services, row)
}

// connect adds traffic from a service's first backend to a server, and logs it.
func (c company) connect(s *Snapshot, client *overlay.ServiceRow, server string) {
	peer := func(b overlay.BackendRow) flows.Peer {
		return flows.Peer{Kind: policy.Workload, Name: b.Workload, Node: b.Node, Addr: b.IPs[0]}
	}
	outside := flows.Peer{Kind: policy.Outside, Addr: netip.MustParseAddr("203.0.113.7")}
	f := flows.Flow{
		Network: client.NetworkID, Verdict: flows.Allowed, From: peer(client.Backends[0]), To: outside,
		Proto: "tcp", Port: 443, Last: s.At,
	}
	server, isDenied := strings.CutPrefix(server, "!")
	if isDenied {
		f.Verdict = flows.Denied
	}
	for _, row := range s.Services {
		if row.Name == server {
			f.To, f.Port = peer(row.Backends[len(row.Backends)-1]), row.Ports[0].Port
		}
	}

	e := traffic.Edge{Endpoint: client.Backends[0].Endpoint, Peer: f.To.Addr, Proto: "tcp", Port: f.Port}
	if server == "+" {
		e.Inbound, e.Port = true, client.Ports[0].Port
		f.From, f.To, f.Port = outside, f.From, e.Port
		client.Publish = []overlay.Publish{{Port: 8000 + uint16(len(s.Flows)), Target: e.Port, Proto: "tcp"}}
	}
	total := uint64(time.Since(c.began).Seconds() * float64(1+len(s.Flows)*len(s.Flows)%300))
	if e.Started = total; strings.HasSuffix(server, "-db") && !isDenied { // a pool of connections
		e.Started, e.Open, e.Sent = 0, 8, 2000*total
	}
	s.Traffic[0].Edges = append(s.Traffic[0].Edges, e)
	s.Flows = append(s.Flows, f)
}
