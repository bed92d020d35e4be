package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
)

func deviceCmd(c *cli) *cobra.Command {
	inspect := inspectCmd(c, "DEVICE", "Show details of one or more devices as JSON", inspectDevice)
	return group("device", "Manage laptops and phones that connect with WireGuard",
		deviceAddCmd(c), deviceLsCmd(c), inspect, deviceRmCmd(c))
}

// deviceRow is a device whose field names match its JSON output.
type deviceRow struct {
	ID            overlay.EndpointID
	Name          string
	Node          string
	NodeID        overlay.NodeID
	Network       string
	NetworkID     overlay.NetworkID
	IPv4          string // with the prefix length; "" if there is no address
	IPv6          string
	State         overlay.EndpointState
	PublicKey     overlay.WireGuardKey
	Tags          []string  `json:",omitempty"`
	Expires       time.Time `json:",omitzero"`
	LastHandshake time.Time `json:",omitzero"` // set only on the device's own node

	isLocal bool
}

// fetchDevices returns the devices of all nodes. On a worker, or if localOnly is set, it returns
// only those of this node.
func fetchDevices(ctx context.Context, cl *local.Client, localOnly bool) ([]overlay.Endpoint, error) {
	if !localOnly {
		status, err := cl.Status(ctx)
		if err != nil {
			return nil, err
		}
		localOnly = status.Role != overlay.Manager
	}

	all, err := cl.Endpoints(ctx, localOnly)
	return slices.DeleteFunc(all, func(e overlay.Endpoint) bool { return e.Device == nil }), err
}

func listDevices(ctx context.Context, cl *local.Client, localOnly bool) ([]deviceRow, error) {
	all, err := fetchDevices(ctx, cl, localOnly)
	return deviceRows(all), err
}

// inspectDevice returns the device that ref names, among those that `device ls` lists.
func inspectDevice(ctx context.Context, cl *local.Client, ref string) ([]deviceRow, error) {
	all, err := fetchDevices(ctx, cl, false) // on an error, the list may be incomplete
	if matches := naming.Match(all, ref); len(matches) > 0 {
		return deviceRows(matches), naming.CheckUnique(ref, matches)
	}
	return nil, cmp.Or(err, overlay.Errorf(overlay.NotFound,
		"device %q not found; run `heddle device ls` on a manager to list all devices", ref))
}

func deviceRows(devices []overlay.Endpoint) (rows []deviceRow) {
	for _, e := range devices {
		rows = append(rows, deviceRow{
			ID:            e.ID,
			Name:          e.Name,
			Node:          e.NodeName,
			NodeID:        e.Node,
			Network:       e.NetworkName,
			NetworkID:     e.NetworkID,
			IPv4:          formatPrefix(e.IPv4),
			IPv6:          formatPrefix(e.IPv6),
			State:         e.State,
			PublicKey:     e.Device.PublicKey,
			Tags:          e.Tags,
			Expires:       e.Device.Expires,
			LastHandshake: e.Device.LastHandshake,
			isLocal:       e.Namespace != "",
		})
	}
	return rows
}

func deviceLsCmd(c *cli) *cobra.Command {
	type row = deviceRow
	var localOnly bool
	ls := list[row]{
		short: "List devices",
		id:    func(r row) string { return string(r.ID) },
		columns: []column[row]{
			idColumn("ID", func(r row) string { return string(r.ID) }),
			text("NAME", func(r row) string { return r.Name }),
			text("NODE", func(r row) string { return r.Node }),
			text("NETWORK", func(r row) string { return r.Network }),
			text("IPV4", func(r row) string { return cmp.Or(r.IPv4, "-") }),
			text("IPV6", func(r row) string { return cmp.Or(r.IPv6, "-") }),
			text("STATE", func(r row) string { return string(r.State) }),
			text("HANDSHAKE", func(r row) string { return r.handshake(c.now()) }),
			text("EXPIRES", func(r row) string {
				if r.Expires.IsZero() {
					return "never"
				}
				return r.Expires.Format(time.RFC3339)
			}),
		},
		optional: []column[row]{text("TAGS", func(r row) string { return strings.Join(r.Tags, ",") })},
		filters: map[string]matcher[row]{
			"id":      prefix(func(r row) string { return string(r.ID) }),
			"name":    substring(func(r row) string { return r.Name }),
			"network": nameOrID(func(r row) (id, name string) { return string(r.NetworkID), r.Network }),
			"node":    nameOrID(func(r row) (id, name string) { return string(r.NodeID), r.Node }),
			"tag":     func(r row, v string) bool { return slices.Contains(r.Tags, v) },
		},
	}

	cmd := ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
		return listDevices(ctx, cl, localOnly)
	})
	cmd.Long = `List devices. A manager lists those of all nodes, and a worker its own. The
latest handshake is shown only on the node that a device connects to.`
	cmd.Flags().BoolVar(&localOnly, "local", false, "list only this node's devices; works without a manager")
	return cmd
}

// handshake describes when the device last connected.
func (r deviceRow) handshake(now time.Time) string {
	switch {
	case !r.isLocal:
		return "-"
	case r.LastHandshake.IsZero():
		return "none"
	}
	return max(0, now.Sub(r.LastHandshake)).Round(time.Second).String() + " ago"
}

func deviceRmCmd(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "rm DEVICE...", Aliases: []string{"remove"}, Args: someArgs("DEVICE"),
		Short: "Remove devices, by name or ID",
		Long: `Remove devices, by name or ID. Run this on the node that they connect to; it
does not need a manager. When the command returns, their keys no longer work
and their open connections carry no more traffic.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.callEach(cmd, args, c.removeDevice)
		},
	}
}

func (c *cli) removeDevice(ctx context.Context, cl *local.Client, ref string) error {
	device, err := findDevice(ctx, cl, ref)
	if err != nil {
		return err
	}
	_, err = cl.Detach(ctx, overlay.DetachRequest{Name: device.Name, Network: string(device.NetworkID)})
	if err != nil {
		return err
	}

	c.printf("%s\n", ref)
	c.note("note: switch the tunnel off on %s; until then, it may not resolve any names", device.Name)
	return nil
}

// locateTimeout limits the search for a device on other nodes, which only improves an error.
const locateTimeout = 3 * time.Second

// findDevice returns one of this node's devices. If it is on another node, the error names that.
func findDevice(ctx context.Context, cl *local.Client, ref string) (overlay.Endpoint, error) {
	own, err := fetchDevices(ctx, cl, true)
	if err != nil {
		return overlay.Endpoint{}, err
	}
	w, err := naming.Find(own, ref)
	if err == nil {
		return w.Endpoints[0], nil
	}
	if overlay.KindOf(err) != overlay.NotFound {
		return overlay.Endpoint{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	all, _ := fetchDevices(ctx, cl, false)
	if remote := naming.Match(all, ref); len(remote) > 0 && remote[0].Namespace == "" {
		d := remote[0]
		return d, overlay.Errorf(overlay.NotFound,
			"device %s connects to node %s; run `heddle device rm %s` on that node", d.Name, d.NodeName, d.Name)
	}
	return overlay.Endpoint{}, overlay.Errorf(overlay.NotFound,
		"device %q not found on this node; run `heddle device ls` on a manager to list all devices", ref)
}
