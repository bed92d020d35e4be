package kernel

import "github.com/heddle-net/heddle/datapath/standin"

// StandIn returns what acts for failed backends in this node's namespaces.
func (k *Kernel) StandIn() standin.Host { return standin.Host{Resolver: k.resolver} }
