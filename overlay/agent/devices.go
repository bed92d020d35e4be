package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/plan"
)

// DeviceRow is the stored form of a device's settings. It is zero for other endpoints.
type DeviceRow struct {
	overlay.Device
	Number uint16 `json:"number"` // as in plan.Device
}

// expiryCheckInterval bounds how late a device expires if the clock is set or the host is suspended.
const expiryCheckInterval = 10 * time.Second

// clockJumpGrace is how long a device is kept, without access, after the clock has jumped past its expiry.
const clockJumpGrace = time.Hour

func (e *endpoint) isDevice() bool { return e.Device.Number != 0 }

// device returns the endpoint's description as a device, or nil if it is not one.
func (e *endpoint) device() *overlay.Device {
	if !e.isDevice() {
		return nil
	}
	return new(e.Device.Device)
}

func (e *endpoint) plannedDevice() plan.Device {
	if !e.isDevice() {
		return plan.Device{}
	}
	return plan.Device{
		Key:     e.Device.PublicKey,
		Number:  e.Device.Number,
		Expired: e.Device.IsExpired(time.Now()),
	}
}

// checkDevice rejects a device that cannot be added, and a workload that has a device's name. It
// accepts a repeated request, so that the configuration can be printed again.
func (st *state) checkDevice(n *network, r overlay.AttachRequest) error {
	devices := 0
	for _, e := range st.endpoints {
		sameName := e.Workload == r.Name
		if !e.isDevice() {
			if r.IsDevice() && sameName {
				return overlay.Errorf(overlay.Exists,
					"a workload named %s is attached on this node; use another name for the device", r.Name)
			}
			continue
		}

		sameKey := e.Device.PublicKey == r.Device.PublicKey
		isRepeat := sameName && sameKey && e.Network == n.def.ID && r.Device.Lifetime == 0
		switch {
		case isRepeat:
			return nil
		case sameName:
			return overlay.Errorf(overlay.Exists,
				"device %s already exists in network %s; use another name, or remove it with `heddle device rm %s`",
				r.Name, st.network(e.Network).def.Name, r.Name)
		case sameKey:
			return overlay.Errorf(overlay.Exists,
				"device %s already has the public key %s; use a separate key for each device",
				e.Workload, r.Device.PublicKey)
		}
		devices++
	}

	if !r.IsDevice() {
		return nil
	}
	return st.checkNewDevice(n, r, devices)
}

// checkNewDevice checks a device that conflicts with no local endpoint. count is the number of devices
// that the node already has.
func (st *state) checkNewDevice(n *network, r overlay.AttachRequest, count int) error {
	claims := st.remoteClaims(n) // incomplete before the node's first endpoint in the network
	sameName := slices.IndexFunc(claims, func(c *overlay.Claim) bool {
		return c.Record.Workload == r.Name && c.Record.Owner != st.Self
	})

	switch {
	case n.def.Driver != overlay.DriverOverlay:
		return overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) does not support devices; use an overlay network", n.def.Name, n.def.Driver)
	case sameName >= 0:
		return overlay.Errorf(overlay.Exists,
			"the name %s is in use in network %s on node %s; use another name for the device",
			r.Name, n.def.Name, st.Cluster.State().NodeName(claims[sameName].Record.Owner))
	case count >= overlay.MaxDevices:
		return overlay.Errorf(overlay.Exhausted,
			"node %s has too many devices (%d); add %s on another node", st.Name, count, r.Name)
	}
	return nil
}

// newDevice returns the settings of a new device, with the lowest free number.
func (all endpoints) newDevice(r overlay.DeviceRequest, now time.Time) DeviceRow {
	taken := map[uint16]bool{}
	for _, e := range all {
		taken[e.Device.Number] = true
	}

	d := DeviceRow{Device: overlay.Device{PublicKey: r.PublicKey}, Number: 1}
	for taken[d.Number] {
		d.Number++
	}
	if r.Lifetime != 0 {
		d.Expires = now.Add(r.Lifetime).UTC().Round(time.Second)
	}
	return d
}

// addDeviceAddrs adds the addresses of the devices in all networks to used. Networks may overlap,
// but WireGuard identifies a device by its address.
func (all endpoints) addDeviceAddrs(used leases.Used) {
	for _, e := range all {
		if e.isDevice() {
			for _, ip := range e.IPs {
				used[ip] = e.Workload
			}
		}
	}
}

// watchExpiry removes a device when it expires.
func (st *state) watchExpiry(e *endpoint) {
	expires := e.Device.Expires
	if expires.IsZero() {
		return
	}

	expiry := deviceExpiry{due: time.Now().Add(time.Until(expires))}
	st.spawn(func(a *Agent) {
		for isOver := false; !isOver; {
			pause := expiryCheckInterval
			if expiry.suspended.IsZero() {
				pause = min(pause, time.Until(expires))
			}
			sleep(a.runCtx, pause)
			if a.do(a.runCtx, func(st *state) { isOver = !st.endpoints.contains(e) || st.checkExpiry(e, &expiry) }) != nil {
				return
			}
		}

		a.removeUntilDone(a.runCtx, e) // does nothing if it is gone
	})
}

// deviceExpiry holds times on the monotonic clock.
type deviceExpiry struct {
	due       time.Time
	suspended time.Time // since when only the wall clock has been past it, or zero
}

// checkExpiry makes a device's access follow the wall clock, and reports whether to remove the device.
func (st *state) checkExpiry(e *endpoint, x *deviceExpiry) (isOver bool) {
	isExpired, wasSuspended := e.Device.IsExpired(time.Now()), !x.suspended.IsZero()
	if isExpired != wasSuspended {
		st.replan() // ends its access even if the removal cannot be saved
	}

	switch {
	case !isExpired:
		x.suspended = time.Time{}
	case time.Until(x.due) < expiryCheckInterval, wasSuspended && time.Since(x.suspended) > clockJumpGrace:
		st.Log.Info("device expired; removing it", journal.Event(st.endpointEvent(e, "expired")))
		return true
	case !wasSuspended:
		x.suspended = time.Now()
		st.Log.Warn("device expired because the clock has jumped; removing it in an hour unless the clock is corrected", "device", e.Workload)
	}
	return false
}

// HasDevice reports whether a workload of this node is a device.
func (a *Agent) HasDevice(ctx context.Context, name string) (found bool) {
	_ = a.do(ctx, func(st *state) { // fails only if the caller's next request does too
		for _, e := range st.endpoints {
			found = found || e.Workload == name && e.isDevice()
		}
	})
	return found
}
