//go:build linux

package hostdns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"reflect"
	"slices"

	"github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// The D-Bus API of systemd-resolved is described in org.freedesktop.resolve1(5).
const (
	systemBus           = "unix:path=/var/run/dbus/system_bus_socket"
	busName             = "org.freedesktop.resolve1"
	managerPath         = "/org/freedesktop/resolve1"
	managerInterface    = busName + ".Manager"
	linkInterface       = busName + ".Link"
	propertiesInterface = "org.freedesktop.DBus.Properties"
)

var (
	errNotRunning   = errors.New("systemd-resolved is not running")
	errUnknownLink  = errors.New("the interface does not exist")
	errOnlyFallback = errors.New("systemd-resolved has only fallback DNS servers, and would stop using them")
)

// busErrors maps the names of D-Bus errors to the errors that callers distinguish.
var busErrors = map[string]error{
	"org.freedesktop.DBus.Error.NameHasNoOwner": errNotRunning,
	"org.freedesktop.DBus.Error.ServiceUnknown": errNotRunning,
	busName + ".NoSuchLink":                     errUnknownLink,
}

// resolved is a connection to systemd-resolved. It lasts for one pass.
type resolved struct{ conn *dbus.Conn }

// dialResolved connects to the system bus. Calls fail once ctx is done.
func dialResolved(ctx context.Context) (resolved, error) {
	// ConnectSystemBus reports a missing socket with an error that has no type.
	address := cmp.Or(os.Getenv("DBUS_SYSTEM_BUS_ADDRESS"), systemBus)
	conn, err := dbus.Connect(address, dbus.WithContext(ctx))
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) {
		return resolved{}, errNotRunning
	}
	if err != nil {
		return resolved{}, fmt.Errorf("failed to connect to D-Bus: %w", err)
	}
	return resolved{conn: conn}, nil
}

func (r resolved) close() { _ = r.conn.Close() }

// call calls a method, and stores its result unless result is nil. It never starts systemd-resolved,
// which would change how the host resolves other names.
func (r resolved) call(path dbus.ObjectPath, method string, result any, args ...any) error {
	reply := r.conn.Object(busName, path).Call(method, dbus.FlagNoAutoStart, args...)
	err := reply.Err
	if err == nil && result != nil {
		err = reply.Store(result)
	}
	if err == nil {
		return nil
	}

	if busErr, ok := errors.AsType[dbus.Error](err); ok && busErrors[busErr.Name] != nil {
		return busErrors[busErr.Name]
	}
	return fmt.Errorf("failed to call %s: %w", method, err)
}

// These types are D-Bus structs, so the order of their fields matters.
type (
	address struct {
		Family int32
		Bytes  []byte
	}
	domain struct {
		Name        string
		RoutingOnly bool // it is not a search domain
	}
	server struct {
		Index  int32 // of the interface, or 0 for a global server
		Family int32
		Bytes  []byte
	}
)

// setting is a property of a link, and its value. The method that sets it is SetLinkPROPERTY.
type setting struct {
	property string
	value    any
}

// linkSettings returns the settings that route the domains to gateway. The server comes last, so
// that it never receives other queries. It supports neither DNSSEC nor TLS, which the host may require
// of its other servers.
func linkSettings(gateway netip.Addr, domains []domain) []setting {
	family := int32(unix.AF_INET6)
	if gateway.Is4() {
		family = unix.AF_INET
	}
	return []setting{
		{"Domains", domains},
		{"DefaultRoute", false},
		{"DNSSEC", "no"},
		{"DNSOverTLS", "no"},
		{"DNS", []address{{Family: family, Bytes: gateway.AsSlice()}}},
	}
}

// differs reports whether a link's property has another value.
func (s setting) differs(current dbus.Variant) bool {
	value := reflect.New(reflect.TypeOf(s.value))
	return current.Store(value.Interface()) != nil || !reflect.DeepEqual(value.Elem().Interface(), s.value)
}

// route sends the queries for the domains to gateway, through an interface. It writes only what
// differs, because each write is signaled and so causes another pass.
func (r resolved) route(index int32, gateway netip.Addr, domains []domain) error {
	properties, err := r.linkProperties(index)
	if err != nil {
		return err
	}

	for _, s := range linkSettings(gateway, domains) {
		current, isSupported := properties[s.property] // older versions lack some
		if !isSupported || !s.differs(current) {
			continue
		}
		if err := r.call(managerPath, managerInterface+".SetLink"+s.property, nil, index, s.value); err != nil {
			return err
		}
	}
	return nil
}

func (r resolved) linkProperties(index int32) (properties map[string]dbus.Variant, err error) {
	var path dbus.ObjectPath
	if err := r.call(managerPath, managerInterface+".GetLink", &path, index); err != nil {
		return nil, err
	}
	err = r.call(path, propertiesInterface+".GetAll", &properties, linkInterface)
	return properties, err
}

// revert removes an interface's settings.
func (r resolved) revert(index int32) error {
	return r.call(managerPath, managerInterface+".RevertLink", nil, index)
}

// servers are the DNS servers of systemd-resolved.
type servers struct{ configured, fallback []server }

func (r resolved) servers() (s servers, err error) {
	const get = propertiesInterface + ".Get"
	if err := r.call(managerPath, get, &s.configured, managerInterface, "DNS"); err != nil {
		return s, err
	}
	err = r.call(managerPath, get, &s.fallback, managerInterface, "FallbackDNS")
	return s, err
}

// dependOnFallback reports whether the host resolves other names only through its fallback servers.
// systemd-resolved stops using those when any link has a server, even one for a single domain.
func (s servers) dependOnFallback(links []zone.HostLink) bool {
	isForeign := func(c server) bool {
		ip, _ := netip.AddrFromSlice(c.Bytes)
		return !slices.ContainsFunc(links, func(l zone.HostLink) bool { return l.Gateway == ip })
	}
	return len(s.fallback) > 0 && !slices.ContainsFunc(s.configured, isForeign)
}

// hasLink reports whether an interface has a server.
func (s servers) hasLink(index int32) bool {
	return slices.ContainsFunc(s.configured, func(c server) bool { return c.Index == index })
}

func interfaceIndex(name string) (int32, error) {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return 0, errUnknownLink
	}
	return int32(link.Index), nil
}

// watchResolved is a WatchFunc for the starts and stops of systemd-resolved, and for changes of its
// servers. It returns when the connection to D-Bus is lost.
func watchResolved(ctx context.Context, changed func()) error {
	r, err := dialResolved(ctx)
	if err != nil {
		return err
	}
	defer r.close()

	signals := make(chan *dbus.Signal, 16)
	r.conn.Signal(signals)
	for _, match := range [][]dbus.MatchOption{
		{dbus.WithMatchMember("NameOwnerChanged"), dbus.WithMatchArg(0, busName)},
		{dbus.WithMatchMember("PropertiesChanged"), dbus.WithMatchObjectPath(managerPath)},
	} {
		if err := r.conn.AddMatchSignal(match...); err != nil {
			return err
		}
	}

	changed()
	for range signals {
		changed()
	}
	return nil
}
