package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// EnableIPv6ByDefault enables IPv6 on the links that are created in a namespace from now on. It
// is safe for concurrent use.
func (k *Kernel) EnableIPv6ByDefault(ns datapath.NS) error {
	return k.resolver.Do(ns, func() error {
		return sysctl.Write([]sysctl.Setting{"net/ipv6/conf/default/disable_ipv6=0"})
	})
}
