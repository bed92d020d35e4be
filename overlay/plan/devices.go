package plan

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"path"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// These identify the objects that all devices of a node share.
const (
	DevicesName  = "heddle-dev" // the namespace of the WireGuard interface
	DevicesOwner = datapath.Owner("devices")
)

// DeviceHub holds the settings of the WireGuard interface that devices connect to.
type DeviceHub struct {
	Key       datapath.PrivateKey
	PublicKey overlay.WireGuardKey
	Port      uint16 // UDP
}

// Device holds the settings of an endpoint that is a device. It is zero for other endpoints.
type Device struct {
	Key     overlay.WireGuardKey
	Number  uint16 // unique on the node, and at least 1
	Expired bool   // it is about to be removed
}

// IsDevice reports whether the endpoint is a device.
func (e *Endpoint) IsDevice() bool { return e.Device.Number != 0 }

// DevicesNS returns the namespace of the WireGuard interface that devices connect to.
func DevicesNS() datapath.NS { return datapath.Namespace{Name: DevicesName}.NS() }

// DeviceNS returns the namespace that represents the named device in its network.
func DeviceNS(name string) datapath.NS {
	return datapath.Namespace{Name: fmt.Sprintf("%s-%.6x", DevicesName, sha256.Sum256([]byte(name)))}.NS()
}

// The ends of the veth pair between the hub and a device's namespace have no IP addresses. Each
// side uses a next hop that a static neighbor entry resolves.
var (
	deviceHubMAC   = datapath.MAC{0x02, 0, 0, 0, 0, 1}
	deviceProxyMAC = datapath.MAC{0x02, 0, 0, 0, 0, 2}
	deviceNextHop4 = netip.MustParseAddr("169.254.0.1")
	deviceNextHop6 = netip.MustParseAddr("fe80::1")
)

// addDevices adds the WireGuard interface for devices, if the node has any, and connects it to each
// device's namespace. From there on, a device is an ordinary endpoint (decision 58).
func addDevices(c *datapath.Config, v View, parts []*part) {
	found := false
	for _, p := range parts {
		for i := range p.local {
			if e := &p.local[i]; e.IsDevice() {
				found = true
				addDevice(c, e)
			}
		}
	}
	if !found {
		return
	}

	c.Namespaces = append(c.Namespaces,
		datapath.Namespace{Name: DevicesName, Owner: DevicesOwner, Device: datapath.DeviceHub})
	c.Links = append(c.Links, datapath.Link{
		NS: DevicesNS(), Name: datapath.DeviceLink, Owner: DevicesOwner, Kind: datapath.WireGuard,
		MTU: overlay.DeviceMTU, WireGuard: datapath.WireGuardAttr{Key: v.Devices.Key, Port: v.Devices.Port},
	})
}

// addDevice adds a device's namespace, its WireGuard peer and the routes between them. The hub's
// main table is empty, so even traffic between two devices passes their ports in the network.
func addDevice(c *datapath.Config, e *Endpoint) {
	owner := datapath.Owner(e.ID)
	hub, proxy := DevicesNS(), e.Namespace
	link := "dev-" + string(e.ID)[:min(len(e.ID), 11)]

	c.Namespaces = append(c.Namespaces,
		datapath.Namespace{Name: path.Base(proxy.Path), Owner: owner, Device: datapath.DeviceProxy})
	c.Tables = append(c.Tables, datapath.DeviceRouting{NS: proxy, Owner: owner})
	c.Links = append(c.Links, datapath.Link{
		NS: proxy, Name: datapath.DeviceTunnel, Owner: owner, Kind: datapath.Veth,
		MAC: deviceProxyMAC, MTU: overlay.DeviceMTU,
		Peer: datapath.Peer{NS: hub, Name: link, MAC: deviceHubMAC, MTU: overlay.DeviceMTU, Owner: owner},
	})

	peer := datapath.WGPeer{
		NS: hub, Link: datapath.DeviceLink, Key: datapath.PublicKey(e.Device.Key), Owner: owner,
	}
	for _, ip := range slices.SortedFunc(slices.Values(e.IPs), netip.Addr.Compare) {
		if peer.Address.IsValid() {
			peer.Address6 = ip
		} else {
			peer.Address = ip
		}
		routeDeviceAddr(c, e, link, ip)
	}
	if !e.Device.Expired {
		c.WGPeers = append(c.WGPeers, peer)
	}
}

// routeDeviceAddr adds the rules and routes for one address of a device. link is the hub's end of
// the veth pair to the device's namespace.
func routeDeviceAddr(c *datapath.Config, e *Endpoint, link string, ip netip.Addr) {
	owner := datapath.Owner(e.ID)
	hub, proxy := DevicesNS(), e.Namespace
	table := e.Device.Number

	for _, key := range []datapath.RuleKey{
		{NS: proxy, Mark: datapath.DeviceMark},
		{NS: hub, Mark: table, In: link},
		{NS: hub, Mark: table, In: datapath.DeviceLink, From: ip},
	} {
		key.IPv6 = ip.Is6()
		c.Rules = append(c.Rules, datapath.Rule{RuleKey: key, Owner: owner})
	}

	routeOverVeth(c, deviceHubMAC, datapath.Route{
		NS: proxy, Link: datapath.DeviceTunnel, Prefix: hostPrefix(ip), Mark: datapath.DeviceMark, Owner: owner,
	})
	routeOverVeth(c, deviceProxyMAC, datapath.Route{
		NS: hub, Link: link, Prefix: defaultPrefix(ip), Mark: table, Owner: owner,
	})
	c.Routes = append(c.Routes, datapath.Route{
		NS: hub, Link: datapath.DeviceLink, Prefix: hostPrefix(ip), Mark: table, Metric: routeMetric, Owner: owner,
	})
}

// routeOverVeth adds a route whose next hop is the other end of its link, which has the address to.
func routeOverVeth(c *datapath.Config, to datapath.MAC, r datapath.Route) {
	r.Metric = routeMetric
	r.Via = deviceNextHop6
	if r.Prefix.Addr().Is4() {
		r.Via = deviceNextHop4
		onLink := r
		onLink.Prefix = hostPrefix(r.Via)
		onLink.Via = netip.Addr{}
		c.Routes = append(c.Routes, onLink)
	}

	c.Routes = append(c.Routes, r)
	c.Neighbors = append(c.Neighbors,
		datapath.Neighbor{NS: r.NS, Link: r.Link, IP: r.Via, MAC: to, Owner: r.Owner})
}
