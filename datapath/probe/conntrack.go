package probe

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// ConntrackIsFull reports whether a namespace is known to have no room for the conntrack entry of a probe.
// The zero NS is the caller's namespace.
func ConntrackIsFull(ns datapath.NS) bool {
	var count, limit int
	err := inNamespace(ns, func() (err error) {
		count, limit, err = conntrack.Usage()
		return err
	})

	justExpired := limit / 100
	return err == nil && limit > 0 && count >= limit-justExpired
}
