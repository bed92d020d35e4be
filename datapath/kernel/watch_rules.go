package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// OpenBalancer opens the balancer of a namespace, and makes WatchRules report changes there from
// now on. It is safe for concurrent use.
func (k *Kernel) OpenBalancer(ns datapath.NS) (*nft.Balancer, error) {
	balancer, err := k.Tables.OpenBalancer(ns)
	if err != nil {
		return nil, err
	}
	if err := k.addNamespace(ns, balancer.Namespace(), balancer.Inode()); err != nil {
		balancer.Close()
		return nil, err
	}
	return balancer, nil
}

// Inode returns the inode of the namespace that is currently at the path of ns.
func (k *Kernel) Inode(ns datapath.NS) (uint64, error) { return netns.Inode(k.resolver.Path(ns)) }
