package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// OpenBalancer opens a namespace for its balancer, and tells of changes of rules there from then
// on. Any goroutine may call it.
func (k *Kernel) OpenBalancer(ns datapath.NS) (*nft.Balancer, error) {
	b, err := k.Tables.OpenBalancer(ns)
	if err != nil {
		return nil, err
	}
	if err := k.addNamespace(ns, b.Namespace(), b.Inode()); err != nil {
		b.Close()
		return nil, err
	}
	return b, nil
}

// Inode is that of the namespace which is at its path now.
func (k *Kernel) Inode(ns datapath.NS) (uint64, error) { return netns.Inode(k.places.Path(ns)) }
