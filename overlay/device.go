package overlay

import (
	"bytes"
	"crypto/ecdh"
	"net/netip"
	"time"
)

const (
	// DeviceMTU is the MTU of a device's tunnel. It is the smallest that IPv6 allows, so that it fits
	// mobile networks.
	DeviceMTU = 1280
	// MaxDevices is the maximum number of devices on one node. Each adds routing rules, which the
	// kernel evaluates in sequence.
	MaxDevices = 250
	// MaxDeviceLifetime is the longest lifetime of a device that expires.
	MaxDeviceLifetime = 10 * 365 * 24 * time.Hour
)

// Device describes an endpoint that is a laptop or phone, and connects to its node with WireGuard.
type Device struct {
	PublicKey WireGuardKey `json:"publicKey"`
	Expires   time.Time    `json:"expires,omitzero"` // on its node's clock; zero means never
	// LastHandshake is set only in lists on the device's own node, if it has connected since its
	// tunnel was created.
	LastHandshake time.Time `json:"lastHandshake,omitzero"`
}

// IsExpired reports whether the device's lifetime has ended.
func (d Device) IsExpired(now time.Time) bool { return !d.Expires.IsZero() && !now.Before(d.Expires) }

// DeviceRequest is the part of an AttachRequest that adds a device.
type DeviceRequest struct {
	PublicKey WireGuardKey  `json:"publicKey"`
	Lifetime  time.Duration `json:"lifetime,omitempty"` // 0 means that it never expires
}

// DeviceTunnel describes the node's end of a device's tunnel, for the device's configuration.
type DeviceTunnel struct {
	PublicKey WireGuardKey   `json:"publicKey"`
	Endpoint  netip.AddrPort `json:"endpoint"`
	Subnets   []netip.Prefix `json:"subnets"`
	// Host is the DNS name that the node advertises, if any. It takes the place of Endpoint's address.
	Host string `json:"host,omitempty"`
	// Internal is set if the network's DNS server does not resolve external names.
	Internal bool `json:"internal,omitempty"`
}

// IsDevice reports whether the request adds a device.
func (r AttachRequest) IsDevice() bool { return r.Device != DeviceRequest{} }

// validateDevice checks the device and rejects options that conflict with it.
func (r AttachRequest) validateDevice() error {
	if !r.IsDevice() {
		return nil
	}

	lifetime := r.Device.Lifetime
	hasTarget := r.hasNamespaceTarget() || r.Connect || r.Session != 0 || r.Container.ID != ""
	hasInterfaceOption := r.Tap != Tap{} || r.IfName != "" || r.GwPriority != 0
	hasServerOption := r.Service != "" || len(r.Labels) > 0 || len(r.Publish) > 0 || r.Health.Kind != ""
	switch {
	case lifetime != 0 && (lifetime < time.Second || lifetime > MaxDeviceLifetime):
		return Errorf(Invalid, "invalid device lifetime %s: must be between 1 second and 10 years", lifetime)
	case hasTarget || hasInterfaceOption:
		return Errorf(Invalid,
			"cannot add device %s with a namespace, process, container, tap or interface option; omit it", r.Name)
	case hasServerOption || !r.Allow.IsZero():
		return Errorf(Invalid,
			"cannot add device %s with a service, label, published port, health check or additional address; omit it",
			r.Name)
	case r.Bandwidth.Apply(Bandwidth{}) != Bandwidth{}:
		return Errorf(Invalid,
			"cannot add device %s with bandwidth limits; limit the workloads that it connects to instead", r.Name)
	}
	return r.Device.PublicKey.Validate()
}

// Validate rejects the points of low order, such as all zeros, with which no handshake succeeds
// (RFC 7748, section 6.1).
func (k WireGuardKey) Validate() error {
	// A key exchange with such a point fails, whatever the private key is.
	private, err := ecdh.X25519().NewPrivateKey(bytes.Repeat([]byte{1}, len(k)))
	if err != nil {
		return err
	}

	public, err := ecdh.X25519().NewPublicKey(k[:])
	if err == nil {
		_, err = private.ECDH(public)
	}
	if err != nil {
		return Errorf(Invalid, "invalid WireGuard public key %s; use the output of `wg pubkey`", k)
	}
	return nil
}
