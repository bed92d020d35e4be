package probe

import (
	"strconv"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// ConntrackIsFull reports whether a namespace is known to have no room for the conntrack entry of a probe.
// The zero NS is the caller's namespace.
func ConntrackIsFull(ns datapath.NS) bool {
	var count, limit int
	err := inNamespace(ns, func() (err error) {
		if count, err = readNumber("net/netfilter/nf_conntrack_count"); err != nil {
			return err
		}
		limit, err = readNumber("net/netfilter/nf_conntrack_max")
		return err
	})

	justExpired := limit / 100
	return err == nil && limit > 0 && count >= limit-justExpired
}

func readNumber(file string) (int, error) {
	text, err := sysctl.Read(file)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(text)
}
