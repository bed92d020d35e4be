package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// TakeLink moves a link that a network plugin created into a workload's namespace. It is safe for
// concurrent use.
func (k *Kernel) TakeLink(link datapath.PluginLink) error {
	return k.withNamespaces(link, rtnl.TakeLink)
}

// ReturnLink returns a plugin's link to the host under its original name. It is safe for concurrent
// use.
func (k *Kernel) ReturnLink(link datapath.PluginLink) error {
	return rtnl.IgnoreNotFound(k.withNamespaces(link, rtnl.ReturnLink))
}

// withNamespaces opens the host's namespace and the workload's, and calls do.
func (k *Kernel) withNamespaces(
	link datapath.PluginLink, do func(host, workload *rtnl.Conn, link datapath.PluginLink) error,
) error {
	host, err := rtnl.Open(k.resolver.Path(hostNS), 0)
	if err != nil {
		return err
	}
	defer host.Close()

	workload, err := rtnl.Open(k.resolver.Path(link.NS), link.NS.Inode)
	if err != nil {
		return err
	}
	defer workload.Close()

	return do(host, workload, link)
}
