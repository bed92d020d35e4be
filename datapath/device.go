package datapath

// DeviceRole is the function of a namespace that connects laptops and phones to their networks. The
// zero value is for all other namespaces.
type DeviceRole string

const (
	// DeviceHub holds the WireGuard interface that all of a node's devices connect to. It forwards
	// only by routing rules, between that interface and each device's DeviceProxy.
	DeviceHub DeviceRole = "device-hub"
	// DeviceProxy represents one device in its network. It has the device's addresses, so that it
	// answers ARP and neighbour solicitations, but routes all other packets for them by DeviceMark.
	DeviceProxy DeviceRole = "device-proxy"
)

// DeviceMark is the mark of all packets in a DeviceProxy, except for neighbour discovery. Its
// routes take precedence over the namespace's local addresses.
const DeviceMark = 1

const (
	DeviceLink   = "heddle-devices" // the WireGuard interface in the DeviceHub
	DeviceTunnel = "tunnel"         // the link from a DeviceProxy to the DeviceHub
)

// DeviceRouting holds the rules of a DeviceProxy, which set DeviceMark.
type DeviceRouting struct {
	NS    NS
	Owner Owner
}

func (r DeviceRouting) At() LinkKey   { return LinkKey{NS: r.NS} }
func (r DeviceRouting) For() Owner    { return r.Owner }
func (DeviceRouting) Kind() TableKind { return TableKind{"device rules", "namespace", BeforeLinks} }
