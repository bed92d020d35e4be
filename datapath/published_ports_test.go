package datapath_test

import (
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// With Partial set, existing service ports are kept, but workload ports are still updated.
func TestPartialPublishedPorts(t *testing.T) {
	port := func(n uint16) datapath.PortForwards {
		return datapath.PortForwards{Ports: []datapath.PortForward{{Proto: "tcp", Port: n}}}
	}
	was := datapath.PublishedPorts{Workloads: port(1), Services: port(2)}
	have := datapath.NewState()
	have.PublishedPorts[datapath.NS{}] = was.State()
	now := datapath.PublishedPorts{Workloads: port(3), Partial: true}
	ops := datapath.Diff(have, &datapath.Config{PublishedPorts: []datapath.PublishedPorts{now}})
	if len(ops) != 1 || !ops[0].(datapath.SetPublishedPorts).Workload ||
		ops[0].(datapath.SetPublishedPorts).Service {
		t.Errorf("Diff = %v, want one operation that writes only the workload ports", ops)
	}
	now.Services = port(4)
	have.PublishedPorts[datapath.NS{}] = datapath.PublishedPortsState{
		Workloads: now.State().Workloads, Services: datapath.Altered,
	}
	if ops := datapath.Diff(have, &datapath.Config{
		PublishedPorts: []datapath.PublishedPorts{now},
	}); len(ops) != 1 || !ops[0].(datapath.SetPublishedPorts).Service {
		t.Errorf("altered service ports must be rewritten despite Partial: %v", ops)
	}
	now.Partial, have.PublishedPorts[datapath.NS{}] = false, was.State()
	if ops := datapath.Diff(have, &datapath.Config{
		PublishedPorts: []datapath.PublishedPorts{now},
	}); len(ops) != 1 || !ops[0].(datapath.SetPublishedPorts).Service ||
		!ops[0].(datapath.SetPublishedPorts).Workload {
		t.Errorf("without Partial, Diff = %v, want one operation that writes both tables", ops)
	}
}
