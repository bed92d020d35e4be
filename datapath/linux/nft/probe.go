package nft

import (
	"errors"
	"sync"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// HasPayloadWrites reports whether rules may rewrite packet headers, other than by NAT. Recent
// kernels refuse that in a user namespace, such as an unprivileged container.
var HasPayloadWrites = sync.OnceValue(func() bool {
	t := newTable(inet(tableName))
	t.addChain("probe", []expr.Any{&expr.Immediate{Register: 1, Data: make([]byte, 4)}, families[0].setSource()})
	refusal, _ := try(t)
	return !errors.Is(refusal, unix.EPERM)
})

// HasTimeoutPolicies reports whether the kernel is known to have CONFIG_NF_CONNTRACK_TIMEOUT.
func HasTimeoutPolicies() bool {
	refusal, err := tryTimeoutPolicies()
	return refusal == nil && err == nil
}

// LacksTimeoutPolicies reports whether it is known not to. An unprivileged process knows neither.
func LacksTimeoutPolicies() bool {
	refusal, _ := tryTimeoutPolicies()
	return refusal != nil
}

var tryTimeoutPolicies = sync.OnceValues(func() (refusal, err error) {
	return try(hostTimeouts("probe"))
})

// try writes a table in a temporary namespace. It returns the kernel's verdict, and an error if the
// kernel could not be asked.
func try(t *table) (refusal, err error) {
	if err := t.encode(); err != nil {
		return nil, err
	}

	err = netns.Temporary(func() error {
		c, err := netlink.Dial(unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer c.Close()

		refusal = (&Conn{Conn: c}).transact(t.replacement(newTable(t.tableID))...)
		return nil
	})
	return refusal, err
}
