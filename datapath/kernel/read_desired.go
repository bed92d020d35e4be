package kernel

import (
	"github.com/heddle-net/heddle/datapath"
)

// desiredState is the desired state, indexed by key.
type desiredState struct {
	links        map[datapath.LinkKey]*datapath.Link
	guards       map[datapath.LinkKey]*datapath.SourceGuard
	peers        map[datapath.LinkKey]bool
	exclusive    map[datapath.NS]bool // namespaces with a desired link or table, which only heddle may use
	namespaces   map[string]datapath.Namespace
	tables       map[datapath.NS][]datapath.Table
	addresses    map[datapath.AddressKey]bool
	neighbors    map[datapath.NeighborKey]bool
	hasNeighbors map[datapath.LinkKey]bool // links with neighbor entries
}

func indexDesired(config *datapath.Config) desiredState {
	index := desiredState{
		links:        map[datapath.LinkKey]*datapath.Link{},
		guards:       map[datapath.LinkKey]*datapath.SourceGuard{},
		peers:        map[datapath.LinkKey]bool{},
		exclusive:    map[datapath.NS]bool{},
		namespaces:   map[string]datapath.Namespace{},
		tables:       map[datapath.NS][]datapath.Table{},
		addresses:    map[datapath.AddressKey]bool{},
		neighbors:    map[datapath.NeighborKey]bool{},
		hasNeighbors: map[datapath.LinkKey]bool{},
	}

	for _, n := range config.Namespaces {
		index.namespaces[n.Name] = n
	}
	for i := range config.Links {
		link := &config.Links[i]
		index.links[link.Key()] = link
		index.exclusive[link.NS] = index.exclusive[link.NS] || !link.InWorkload()
		if link.Kind == datapath.Veth {
			index.peers[link.Peer.Key()] = true
		}
	}
	for _, t := range config.Tables {
		ns := t.At().NS
		index.tables[ns] = append(index.tables[ns], t)
		index.exclusive[ns] = true
	}
	for i := range config.SourceGuards {
		index.guards[config.SourceGuards[i].Key()] = &config.SourceGuards[i]
	}
	for _, a := range config.Addresses {
		index.addresses[a.Key()] = true
	}
	for _, n := range config.Neighbors { // those in Remote are in exclusive namespaces, which are read whole
		index.neighbors[n.Key()] = true
		index.hasNeighbors[n.At()] = true
	}
	return index
}
