package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Take brings a link of a network driver's into a workload's namespace. Any goroutine may call it.
func (k *Kernel) Take(g datapath.PluginLink) error { return k.withBoth(g, rtnl.Take) }

// GiveBack returns such a link to the host, under the name that its driver knows. Any goroutine may
// call it.
func (k *Kernel) GiveBack(g datapath.PluginLink) error {
	return rtnl.Gone(k.withBoth(g, rtnl.GiveBack))
}

// withBoth opens the host's namespace and the workload's for do.
func (k *Kernel) withBoth(
	g datapath.PluginLink, do func(host, in *rtnl.Conn, g datapath.PluginLink) error,
) error {
	host, err := rtnl.Open(k.places.Path(datapath.NS{}), 0)
	if err != nil {
		return err
	}
	defer host.Close()
	in, err := rtnl.Open(k.places.Path(g.NS), g.NS.Inode)
	if err != nil {
		return err
	}
	defer in.Close()
	return do(host, in, g)
}
