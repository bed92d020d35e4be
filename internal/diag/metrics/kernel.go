package metrics

import "github.com/heddle-net/heddle/datapath"

var (
	nodeDropped = counter("dropped_packets", "Packets to or from VXLAN's port that this node has dropped: \"stranger\" is of a host that does not take part, \"program\" of a program of this host that is not heddle.", "reason")
	repairs     = counter("repairs", "Objects in the kernel that others had changed or removed, and that were put right, by kind.", "kind")
	unapplied   = gauge("unapplied_owners", "Networks, endpoints and others that lack something in the kernel; `heddle status` says why.")
	rounds      = durations("reconcile", "Time to compare the kernel with what is wanted, and to do what was missing.")
)

// readKernel reads what concerns the kernel as a whole.
func (r *reading) readKernel(n Node) {
	if strangers, programs, err := n.Kernel.Denied(); err == nil {
		r.add(nodeDropped, float64(strangers), "stranger")
		r.add(nodeDropped, float64(programs), "program")
	}
	s := n.Reconciler.Status()
	for kind, times := range s.Drift {
		r.add(repairs, float64(times), kind)
	}
	r.add(unapplied, float64(len(s.Errors)))
	took, _ := n.Reconciler.Rounds()
	r.addTook(rounds, took)
}

var (
	received        = counter("network_receive_bytes", "Bytes that a network has received on this node: from \"workloads\" here, other \"nodes\", or \"outside\".", "network", "side")
	receivedPackets = counter("network_receive_packets", "Packets that a network has received on this node, as heddle_network_receive_bytes_total has them.", "network", "side")
	sent            = counter("network_transmit_bytes", "Bytes that a network has sent on this node: to \"workloads\" here, other \"nodes\", or \"outside\".", "network", "side")
	sentPackets     = counter("network_transmit_packets", "Packets that a network has sent on this node, as heddle_network_transmit_bytes_total has them.", "network", "side")
	networkDropped  = counter("network_dropped_packets", "Packets that a network has dropped on this node. \"link\" is by a link, for any reason; \"forged_…\" is what a workload sent in another's name, by what was forged.", "network", "reason")
)

// readTraffic reads what a network has carried on this node.
func readTraffic(k Kernel, ns datapath.NS, network string, t *totals) {
	links, err := k.LinkTraffic(ns)
	if err != nil {
		t.keep(ns.Path)
		return
	}
	for link, has := range links {
		on := side(link)
		if on == "" {
			continue
		}
		add := func(f *family, n uint64, label string) {
			t.add(source{ns.Path, link, f}, n, network, label)
		}
		add(received, has.ReceivedBytes, on)
		add(receivedPackets, has.ReceivedPackets, on)
		add(sent, has.SentBytes, on)
		add(sentPackets, has.SentPackets, on)
		add(networkDropped, has.Dropped, "link")
	}
	forged, err := k.Dropped(ns)
	if err != nil {
		t.keep(ns.Path)
		return
	}
	for port, kinds := range forged {
		for kind, n := range kinds {
			t.add(source{ns.Path, port + " " + string(kind), networkDropped}, n,
				network, "forged_"+string(kind))
		}
	}
}
