package rtnl

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// lateLocalPriority is after all of heddle's routing rules, and before the main table's.
const lateLocalPriority = 200

// DeferLocalRules moves the rules for the local table behind heddle's, in the calling thread's
// namespace. A marked packet can then be forwarded although it is for a local address.
func DeferLocalRules() error {
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		if family == unix.AF_INET6 && !HasIPv6() {
			continue
		}

		rule := netlink.NewRule()
		rule.Family, rule.Table, rule.Priority = family, unix.RT_TABLE_LOCAL, lateLocalPriority
		err := netlink.RuleAdd(rule)
		if err == nil || errors.Is(err, unix.EEXIST) {
			rule.Priority = 0
			err = IgnoreNotFound(netlink.RuleDel(rule))
		}
		if err != nil {
			return fmt.Errorf("failed to move the routing rule for local addresses: %w", err)
		}
	}
	return nil
}
