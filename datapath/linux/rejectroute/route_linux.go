package rejectroute

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// protocol marks the routes. It differs from those of package rtnl, whose routes the daemon removes
// unless it has planned them.
const protocol = 0x6f

// Add adds all of the routes to the namespace at path, or none. A route whose metric is taken gets the
// next free one, so two networks with the same route each have a copy to remove.
func Add(path string, routes []Route) error {
	if len(routes) == 0 {
		return nil
	}
	return withConn(path, func(c *netlink.Conn) error {
		for i, r := range routes {
			if err := r.add(c); err != nil {
				err = fmt.Errorf("failed to add the route to %s: %w", r.Destination, err)
				return errors.Join(err, removeAll(c, routes[:i]))
			}
		}
		return nil
	})
}

// Remove undoes one call of Add. It succeeds if the routes or the namespace no longer exist.
func Remove(path string, routes []Route) error {
	if len(routes) == 0 {
		return nil
	}
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return withConn(path, func(c *netlink.Conn) error { return removeAll(c, routes) })
}

func withConn(path string, fn func(*netlink.Conn) error) error {
	ns, err := netns.Open(path, 0)
	if err != nil {
		return err
	}
	defer ns.Close()

	return netns.Do(ns, func() error {
		c, err := netlink.Dial(unix.NETLINK_ROUTE)
		if err != nil {
			return err
		}
		defer c.Close()
		return fn(c)
	})
}

func removeAll(c *netlink.Conn, routes []Route) (failures error) {
	for _, r := range routes {
		if err := r.remove(c); err != nil {
			failures = errors.Join(failures, fmt.Errorf("failed to remove the route to %s: %w", r.Destination, err))
		}
	}
	return failures
}

func (r Route) add(c *netlink.Conn) error {
	for ; ; r.Metric++ {
		err := c.Do(r.request(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_EXCL))
		if !errors.Is(err, unix.EEXIST) {
			return err
		}
	}
}

// remove deletes the copy of r whose metric was raised least.
func (r Route) remove(c *netlink.Conn) error {
	var metrics []uint32
	dump := netlink.Request(unix.RTM_GETROUTE, 0, new(nl.RtMsg).Serialize())
	err := c.Dump(dump, func() { metrics = nil }, func(b []byte) {
		if metric, ok := r.metricOfCopy(b); ok && metric >= r.Metric {
			metrics = append(metrics, metric)
		}
	})
	if err != nil || len(metrics) == 0 {
		return err
	}

	r.Metric = slices.Min(metrics)
	return c.Do(r.request(unix.RTM_DELROUTE, 0))
}

// metricOfCopy returns the metric of a dumped route, and whether that route otherwise equals r.
func (r Route) metricOfCopy(b []byte) (metric uint32, ok bool) {
	if len(b) < unix.SizeofRtMsg || *nl.DeserializeRtMsg(b) != *r.header() {
		return 0, false
	}

	attributes := b[unix.SizeofRtMsg:]
	isSameDestination := r.Destination.Bits() == 0 ||
		slices.Equal(netlink.Attribute(attributes, unix.RTA_DST), r.Destination.Addr().AsSlice())
	return netlink.U32(netlink.Attribute(attributes, unix.RTA_PRIORITY)), isSameDestination
}

func (r Route) request(command, flags uint16) *netlink.Message {
	return netlink.Request(command, flags, r.header().Serialize()).
		Bytes(unix.RTA_DST, r.Destination.Addr().AsSlice()).
		U32(unix.RTA_PRIORITY, r.Metric)
}

func (r Route) header() *nl.RtMsg {
	family := uint8(unix.AF_INET6)
	if r.Destination.Addr().Is4() {
		family = unix.AF_INET
	}
	return &nl.RtMsg{RtMsg: unix.RtMsg{
		Family:   family,
		Dst_len:  uint8(r.Destination.Bits()),
		Table:    unix.RT_TABLE_MAIN,
		Protocol: protocol,
		Type:     uint8(r.Type),
	}}
}
