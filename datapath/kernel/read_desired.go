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
	index := desiredState{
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
		index.namespaces[n.Name] = n
	}
	for i := range c.Links {
		l := &c.Links[i]
		index.links[l.Key()] = l
		index.exclusive[l.NS] = index.exclusive[l.NS] || !l.InWorkload()
		if l.Kind == datapath.Veth {
			index.peers[l.Peer.Key()] = true
		}
	}
	for _, t := range c.Tables {
		ns := t.At().NS
		index.tables[ns] = append(index.tables[ns], t)
		index.exclusive[ns] = true
	}
	for i := range c.SourceGuards {
		index.guards[c.SourceGuards[i].Key()] = &c.SourceGuards[i]
	}
	for _, a := range c.Addresses {
		index.addresses[a.Key()] = true
	}
	for _, n := range c.Neighbors {
		index.neighbors[n.Key()] = true
		index.resolved[datapath.LinkKey{NS: n.NS, Name: n.Link}] = true
	}
	return index
}
