package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// TakeLink moves a link that a network plugin created into a workload's namespace. It is safe for
// concurrent use.
func (k *Kernel) TakeLink(g datapath.PluginLink) error { return k.withNamespaces(g, rtnl.TakeLink) }

// ReturnLink returns a plugin's link to the host under its original name. It is safe for concurrent
// use.
func (k *Kernel) ReturnLink(g datapath.PluginLink) error {
	return rtnl.IgnoreNotFound(k.withNamespaces(g, rtnl.ReturnLink))
}

// withNamespaces opens the host's namespace and the workload's, and calls do.
func (k *Kernel) withNamespaces(
	g datapath.PluginLink, do func(host, in *rtnl.Conn, g datapath.PluginLink) error,
) error {
	host, err := rtnl.Open(k.resolver.Path(datapath.NS{}), 0)
	if err != nil {
		return err
	}
	defer host.Close()

	in, err := rtnl.Open(k.resolver.Path(g.NS), g.NS.Inode)
	if err != nil {
		return err
	}
	defer in.Close()
	return do(host, in, g)
}
