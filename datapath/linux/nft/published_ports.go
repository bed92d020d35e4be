package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// Published ports use two tables, one for the ports of workloads and one for those of services. As
// nft would print one on the host:
//
//	table inet heddle-publish {
//		map addressed4 { elements = { ADDR . tcp . 8080 : 169.254.128.1 . 8080 } }
//		map wildcard4 { elements = { tcp . 8081 : 169.254.128.1 . 8081 } }
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport map @addressed4
//			fib daddr type local meta l4proto udp th dport 30000-39999 dnat ip to 169.254.128.1
//			fib daddr type local dnat ip to meta l4proto . th dport map @wildcard4
//			# … and the same for ip6
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1;  jump ports }
//		chain output { type nat hook output priority dstnat - 1;  jump ports }
//	}
//
// and in an overlay's namespace:
//
//	table inet heddle-publish {
//		map addressed4 { elements = { 169.254.128.1 . tcp . 8080 : 10.20.0.7 . 80 } }
//		map ports4 { elements = { 169.254.128.1 . tcp . 8081 : goto random4-2 } }
//		map backends4 { elements = { 169.254.128.1 . tcp . 8081 . 0 : 10.20.0.7 . 80, … } }
//		map sources4 { elements = { 10.20.0.7 : 10.20.0.1 } }
//		set masqueraded4-tcp { elements = { 8081 } }
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport map @addressed4
//			ip daddr . meta l4proto . th dport vmap @ports4
//			…
//		}
//		chain random4-2 {
//			dnat ip to ip daddr . meta l4proto . th dport . numgen random mod 2 map @backends4
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1
//			iifname "uplink" jump ports
//		}
//		chain retry { type nat hook prerouting priority dstnat + 1;  iifname "uplink" jump ports }
//		chain sources { oifname != "uplink" snat ip to ip daddr map @sources4 }
//		chain postrouting { type nat hook postrouting priority srcnat - 1
//			iifname "br0" ip saddr SUBNET accept  # between subnets
//			iifname "br0" oifname "vxlan0" accept
//			ip saddr LOCAL goto sources
//			meta l4proto tcp ct original proto-dst @masqueraded4-tcp goto sources
//			oifname "vxlan0" ct status dnat accept  # source IP preserved
//			goto sources
//		}
//	}
//
// Service ports on which a host process listens return from the chain before these rules. Only the
// first packet of a flow traverses the rules.
var (
	workloadsTable = inet(tableName + "-publish")
	servicesTable  = inet(tableName + "-ingress")
)

const (
	portsChain   = "ports"
	sourcesChain = "sources"
)

// retryPriority is that of a second chain for the packets that neither table has translated. A packet keeps
// the rules that were current when it entered a base chain, but each lookup sees the latest elements. So it
// can miss its backend if a transaction commits meanwhile, and the namespace would refuse the client.
var retryPriority = nftables.ChainPriorityRef(*nftables.ChainPriorityNATDest + 2)

func renderPublishedPorts(published datapath.PublishedPorts, tables []*table, previous map[tableID]*table) error {
	ingressNodes, workloads, services := tables[0], tables[1], tables[2]
	for _, t := range tables {
		t.commentText = countedComment
	}

	if len(published.Ingress.Nodes) > 0 {
		ingressNodeRules(ingressNodes, published)
	}
	portForwardRules(workloads, published, published.Workloads, -1, previous[workloadsTable])
	portForwardRules(services, published, published.Services, 0, previous[servicesTable])
	return nil
}

// portForwardRules fills in one table. order is added to its chain priorities, so the table with the
// lower order takes precedence. prev is the previous version of the table, or nil.
func portForwardRules(
	t *table, published datapath.PublishedPorts, forwards datapath.PortForwards,
	order nftables.ChainPriority, prev *table,
) {
	if forwards.IsEmpty() {
		return
	}

	w := portForwardWriter{t: t, hasRemoteBackends: t.tableID == servicesTable && published.From != ""}
	if prev != nil {
		w.reusable = prev.groups
	}
	addNATChain := func(name string, at *nftables.ChainHook, priority *nftables.ChainPriority, rules ...[]expr.Any) {
		t.chains = append(t.chains, natChain(name, at, *priority+order, rules...))
	}

	rules := append(w.reservedPortRules(forwards.Reserved), w.dnatRules(forwards.Ports)...)
	t.addChain(portsChain, rules...)

	jump := jumpTo(portsChain)
	if published.From == "" {
		jump = append(unlessCopied(), jump...) // the port may be one of the host's own by then
		addNATChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, jump)
		addNATChain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest, jump)
	} else {
		jump = append(linkIs(expr.MetaKeyIIFNAME, ExactName(published.From)), jump...)
		addNATChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, jump)
		addNATChain("retry", nftables.ChainHookPrerouting, retryPriority, jump)
	}

	if len(forwards.Sources) > 0 {
		t.addChain(sourcesChain, w.snatRules(published.From, forwards.Sources)...)
		addNATChain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource,
			w.snatSelectors(published, forwards.Ports)...)
	}
	w.addAllowlists(forwards.Ports)
}

// portForwardWriter builds a table and its sets.
type portForwardWriter struct {
	t        *table
	reusable map[string]*elementGroup // the groups of the table's previous version

	hasRemoteBackends bool
}
