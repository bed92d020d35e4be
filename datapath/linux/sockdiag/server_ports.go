package sockdiag

import "github.com/heddle-net/heddle/datapath"

// ServerPorts returns the ports of the listening TCP sockets in a namespace.
func (s Sockets) ServerPorts(ns datapath.NS) (ports map[uint16]bool, err error) {
	ports = map[uint16]bool{}
	all, err := s.ListenersIn(ns, "tcp")
	for _, l := range all {
		ports[l.Port()] = true
	}
	return ports, err
}
