package kernel

import (
	"github.com/heddle-net/heddle/datapath"
)

// desiredState is the desired state, indexed by key.
type desiredState struct {
	links      map[datapath.LinkKey]*datapath.Link
	guards     map[datapath.LinkKey]*datapath.SourceGuard
	peers      map[datapath.LinkKey]bool
	exclusive  map[datapath.NS]bool // namespaces with a desired link or table, which only heddle may use
	namespaces map[string]datapath.Namespace
	tables     map[datapath.NS][]datapath.Table
	addresses  map[datapath.AddressKey]bool
	neighbors  map[datapath.NeighborKey]bool
	resolved   map[datapath.LinkKey]bool // links with neighbour entries
}

func indexDesired(c *datapath.Config) desiredState {
	w := desiredState{
		links:      map[datapath.LinkKey]*datapath.Link{},
		guards:     map[datapath.LinkKey]*datapath.SourceGuard{},
		peers:      map[datapath.LinkKey]bool{},
		exclusive:  map[datapath.NS]bool{},
		namespaces: map[string]datapath.Namespace{},
		tables:     map[datapath.NS][]datapath.Table{},
		addresses:  map[datapath.AddressKey]bool{},
		neighbors:  map[datapath.NeighborKey]bool{},
		resolved:   map[datapath.LinkKey]bool{},
	}
	for _, n := range c.Namespaces {
		w.namespaces[n.Name] = n
	}
	for i := range c.Links {
		l := &c.Links[i]
		w.links[l.Key()] = l
		w.exclusive[l.NS] = w.exclusive[l.NS] || !l.InWorkload()
		if l.Kind == datapath.Veth {
			w.peers[l.Peer.Key()] = true
		}
	}
	for _, t := range c.Tables {
		ns := t.At().NS
		w.tables[ns], w.exclusive[ns] = append(w.tables[ns], t), true
	}
	for i := range c.SourceGuards {
		w.guards[c.SourceGuards[i].Key()] = &c.SourceGuards[i]
	}
	for _, a := range c.Addresses {
		w.addresses[a.Key()] = true
	}
	for _, n := range c.Neighbors {
		w.neighbors[n.Key()], w.resolved[datapath.LinkKey{NS: n.NS, Name: n.Link}] = true, true
	}
	return w
}
