//go:build linux

package cluster

import (
	"net/netip"
	"time"
)

// Node is a row of `heddle node ls --format json`. Like the other types in this file, it has only
// the fields that scenarios need.

type Node struct {
	ID, Name, Addr, Role, Status, Availability, ManagerStatus, Version string
	Self                                                               bool
}

type Network struct {
	ID, Name, Driver, Scope   string
	VNI                       uint32
	Namespace, Bridge, Device string
	EnableIPv6, Multicast     bool
	MTU                       int
	IPAM                      struct {
		Config []struct{ Subnet netip.Prefix }
	}
	Participants []struct{ Name string }
	Endpoints    []Endpoint
}

type Endpoint struct {
	ID, Name, Node, Network, MAC, State string
	Driver, Scope, Health               string
	NodeID, NetworkID                   string
	IPv4, IPv6                          netip.Prefix
	VM                                  bool
	Device                              *struct{ PublicKey string } // nil for a workload
	Interface, Namespace                string
	Allow                               *struct{ Addresses []netip.Addr } // nil if nothing is allowed
	Bandwidth                           struct{ Out struct{ Rate uint64 } }
}

// Service is a row of service ls.
type Service struct {
	ID, Name, Network, Mode string
	VIPs                    []netip.Addr
	Ports                   []struct {
		Name, Proto  string
		Port, Target int
	}
	Publish []struct {
		Proto, Mode  string
		Port, Target int
	}
	Selector, Labels map[string]string
	Health           struct{ Kind, Interval string }
	Backends         []Backend
}

// Backend is a row of service ps.
type Backend struct {
	Workload, Node, Out, Detail string
	Used                        bool
	Since                       time.Time
	Connections                 int
}

type Status struct {
	Member   bool
	Cluster  string
	Node     string // its ID
	Name     string
	Role     string
	DataPath string
	Revision uint64
	Ports    []struct {
		Port       int
		Proto, Use string
	}
	Managers []struct {
		Name              string
		Leader, Following bool
	}
	Peers     []struct{ Name, State, LastProbe, Suspended string }
	Endpoints []Endpoint
	Problems  []string
	Counters  map[string]uint64

	ProblemList []Problem
}

type Diagnosis struct {
	Drift    []struct{ What, Where, Found, Do string }
	Repaired map[string]int
	Findings []Finding
}

type Finding struct{ Name, Verdict, Found, Mend string }

// Problem is an entry of a node's list of problems.
type Problem struct {
	Code, Severity, Text, Remedy string
	Subject                      struct{ Name, Network string }
}
