package agent

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// An option has three forms: in a request, in a Row, and in the API's description of an endpoint.
type (
	request      = overlay.AttachRequest
	endpointInfo = overlay.Endpoint
)

// option describes how one option of an attach is stored, compared, changed, inherited and shown.
type option struct {
	flag string
	accessors
	migration migrationMode

	// allocated is set if heddle chooses a value when the request has none. Such an option cannot
	// change while the endpoint exists.
	allocated bool
	// list is set if the option has several values, of which a request may drop some.
	list bool

	// given reports whether a request sets the option. It is needed only if a request can set the
	// option to nothing.
	given func(*request) bool
	// changedBy reports whether a repeated request replaces the option. If it is nil, none does.
	changedBy func(*request) bool
	// conflicts reports whether a repeated request contradicts the endpoint. It is needed only if
	// comparing their flags is not enough.
	conflicts func(*request, *Row) bool
}

// accessors copy an option between its three forms, and format it.
type accessors struct {
	store func(*Row, *request)
	load  func(*request, *Row)
	show  func(*endpointInfo, *Row) // nil if apiEndpoint derives it
	flags func(*Row) []string       // as on the command line, one for each value
}

// migrationMode is how an option follows a virtual machine to another node.
type migrationMode int

const (
	notMigrated     migrationMode = iota // it describes the host
	inRecord                             // in a field of overlay.Record
	inRecordOptions                      // in overlay.Record.Options
)

const (
	flagService = "--service"
	flagTag     = "--tag"
	// givenName is in Row.Given if a container's workload does not have the container's name.
	givenName = "NAME"
)

// options lists every option of an endpoint. TestOptionsSurvive fails for a field of
// overlay.AttachRequest that is missing here.
var options = []option{
	{
		flag: "--ifname", allocated: true,
		accessors: field(flagOf[string]("--ifname").single,
			func(r *request) *string { return &r.IfName },
			func(r *Row) *string { return &r.IfName },
			func(e *endpointInfo) *string { return &e.Interface }),
	},
	{
		flag: "--tap", allocated: true,
		accessors: field(tapFlags,
			func(r *request) *overlay.Tap { return &r.Tap },
			func(r *Row) *overlay.Tap { return &r.Tap },
			func(e *endpointInfo) *overlay.Tap { return &e.Tap }),
	},
	{
		flag: "--mac", allocated: true, migration: inRecord,
		accessors: field(flagOf[overlay.MAC]("--mac").single,
			func(r *request) *overlay.MAC { return &r.MAC },
			func(r *Row) *overlay.MAC { return &r.MAC },
			func(e *endpointInfo) *overlay.MAC { return &e.MAC }),
	},
	{
		flag: "--ip", allocated: true, migration: inRecord,
		accessors: address("--ip", netip.Addr.Is4, func(r *request) *netip.Addr { return &r.IP }),
	},
	{
		flag: "--ip6", allocated: true, migration: inRecord,
		accessors: address("--ip6", netip.Addr.Is6, func(r *request) *netip.Addr { return &r.IP6 }),
	},
	{
		flag: flagTag, list: true, migration: inRecord,
		accessors: field(flagOf[string](flagTag).all,
			func(r *request) *[]string { return &r.Tags },
			func(r *Row) *[]string { return &r.Tags },
			func(e *endpointInfo) *[]string { return &e.Tags }),
	},
	{
		flag: "--alias", list: true, migration: inRecord,
		accessors: accessors{
			store: func(row *Row, r *request) { row.setAliases(r.Aliases) },
			load:  func(r *request, row *Row) { r.Aliases = row.allAliases() },
			show:  func(e *endpointInfo, row *Row) { e.Aliases = row.allAliases() },
			flags: func(row *Row) []string { return flagOf[string]("--alias").all(row.allAliases()) },
		},
	},
	{
		flag: "--label", list: true, migration: inRecord,
		accessors: field(labelFlags,
			func(r *request) *map[string]string { return &r.Labels },
			func(r *Row) *map[string]string { return &r.Labels },
			func(e *endpointInfo) *map[string]string { return &e.Labels }),
	},
	{
		flag: flagService, migration: inRecord,
		accessors: field(flagOf[string](flagService).single,
			func(r *request) *string { return &r.Service },
			func(r *Row) *string { return &r.Service },
			func(e *endpointInfo) *string { return &e.Service }),
	},
	{
		flag: "--publish", list: true, migration: inRecordOptions, conflicts: portsConflict,
		accessors: field(publishFlags,
			func(r *request) *[]overlay.Publish { return &r.Publish },
			func(r *Row) *[]overlay.Publish { return &r.Publish },
			func(e *endpointInfo) *[]overlay.Publish { return &e.Publish }),
	},
	{
		flag: "--health", migration: inRecordOptions,
		accessors: field(healthFlags,
			func(r *request) *overlay.Health { return &r.Health },
			func(r *Row) *overlay.Health { return &r.Check },
			func(e *endpointInfo) *overlay.Health { return &e.HealthCheck }),
	},
	{
		flag: "--gw-priority", migration: inRecordOptions,
		accessors: field(flagOf[int]("--gw-priority").single,
			func(r *request) *int { return &r.GwPriority },
			func(r *Row) *int { return &r.Priority },
			func(e *endpointInfo) *int { return &e.GwPriority }),
	},
	{
		flag: "--allow-address", list: true, migration: inRecordOptions, changedBy: hasAllowance,
		accessors: field(flagOf[netip.Addr]("--allow-address").all,
			func(r *request) *[]netip.Addr { return &r.Allow.Addresses },
			func(r *Row) *[]netip.Addr { return &r.Allow.Addresses },
			func(e *endpointInfo) *[]netip.Addr { return &e.Allow.Addresses }),
	},
	{
		flag: "--allow-source", list: true, migration: inRecordOptions, changedBy: hasAllowance,
		accessors: field(flagOf[netip.Prefix]("--allow-source").all,
			func(r *request) *[]netip.Prefix { return &r.Allow.Sources },
			func(r *Row) *[]netip.Prefix { return &r.Allow.Sources },
			func(e *endpointInfo) *[]netip.Prefix { return &e.Allow.Sources }),
	},
	{
		flag: "--dns", changedBy: func(r *request) bool { return r.DNS },
		accessors: field(switchFlag("--dns"),
			func(r *request) *bool { return &r.DNS },
			func(r *Row) *bool { return &r.DNS },
			func(e *endpointInfo) *bool { return &e.DNS }),
	},
	{
		flag: "--route",
		accessors: field(routingFlags,
			func(r *request) *overlay.Routing { return &r.Routing },
			func(r *Row) *overlay.Routing { return &r.Routing },
			func(e *endpointInfo) *overlay.Routing { return &e.Routing }),
	},
	{
		flag: "--dns-server", changedBy: func(r *request) bool { return len(r.DNSServers.Effective()) > 0 },
		accessors: field(dnsServerFlags,
			func(r *request) *overlay.DNSServers { return &r.DNSServers },
			func(r *Row) *overlay.DNSServers { return &r.DNSServers },
			func(e *endpointInfo) *overlay.DNSServers { return &e.DNSServers }),
	},
	bandwidthOption("--rate-in",
		func(u *overlay.BandwidthUpdate) **overlay.Limit { return &u.In },
		func(b *overlay.Bandwidth) *overlay.Limit { return &b.In }),
	bandwidthOption("--rate-out",
		func(u *overlay.BandwidthUpdate) **overlay.Limit { return &u.Out },
		func(b *overlay.Bandwidth) *overlay.Limit { return &b.Out }),
}

// field returns the accessors of an option that has the same type in all three forms.
func field[T any](
	flags func(T) []string, inRequest func(*request) *T, inRow func(*Row) *T, inReply func(*endpointInfo) *T,
) accessors {
	return accessors{
		store: func(row *Row, r *request) { *inRow(row) = *inRequest(r) },
		load:  func(r *request, row *Row) { *inRequest(r) = *inRow(row) },
		show:  func(e *endpointInfo, row *Row) { *inReply(e) = *inRow(row) },
		flags: func(row *Row) []string { return flags(*inRow(row)) },
	}
}

// address returns the accessors of the IP address of one family.
func address(
	flag flagOf[netip.Addr], isOfFamily func(netip.Addr) bool, inRequest func(*request) *netip.Addr,
) accessors {
	inRow := func(row *Row) (ip netip.Addr) {
		if i := slices.IndexFunc(row.IPs, isOfFamily); i >= 0 {
			ip = row.IPs[i]
		}
		return ip
	}

	return accessors{
		store: func(row *Row, r *request) {
			if ip := *inRequest(r); ip.IsValid() {
				row.IPs = append(row.IPs, ip)
			}
		},
		load:  func(r *request, row *Row) { *inRequest(r) = inRow(row) },
		flags: func(row *Row) []string { return flag.single(inRow(row)) },
	}
}

// bandwidthOption returns the option for the bandwidth limit of one direction.
func bandwidthOption(
	flag string,
	inUpdate func(*overlay.BandwidthUpdate) **overlay.Limit,
	limitOf func(*overlay.Bandwidth) *overlay.Limit,
) option {
	given := func(r *request) bool { return *inUpdate(&r.Bandwidth) != nil }
	o := option{flag: flag, migration: inRecord, given: given, changedBy: given}

	o.store = func(row *Row, r *request) {
		requested := r.Bandwidth.Apply(overlay.Bandwidth{})
		*limitOf(&row.Bandwidth) = *limitOf(&requested)
	}
	o.load = func(r *request, row *Row) {
		limit := *limitOf(&row.Bandwidth)
		*inUpdate(&r.Bandwidth) = &limit
	}
	o.show = func(e *endpointInfo, row *Row) {
		*limitOf(&e.Bandwidth) = *limitOf(&row.Bandwidth)
	}
	o.flags = func(row *Row) []string {
		return flagOf[overlay.Rate](flag).single(limitOf(&row.Bandwidth).Rate)
	}
	return o
}

func hasAllowance(r *request) bool { return !r.Allow.IsZero() }

// portsConflict reports whether a repeated request has other ports than the endpoint. Omitting the
// ports is a conflict too, unless the request changes a bandwidth limit.
func portsConflict(r *request, row *Row) bool {
	onlyLimits := len(r.Publish) == 0 && r.Bandwidth != overlay.BandwidthUpdate{}
	return !onlyLimits && !ports.Same(r.Publish, row.Publish)
}

// isGiven reports whether a request sets the option.
func (o option) isGiven(r *request) bool {
	if o.given != nil {
		return o.given(r)
	}
	return len(o.requestedFlags(r)) > 0
}

func (o option) requestedFlags(r *request) []string {
	var row Row
	o.store(&row, r)
	return o.flags(&row)
}

// differs reports whether a request asks for another value than the endpoint has.
func (o option) differs(r *request, row *Row) bool {
	if o.conflicts != nil {
		return o.conflicts(r, row)
	}
	return o.isGiven(r) && !slices.Equal(o.requestedFlags(r), o.flags(row))
}

// setOptions stores the options of a request in a new row.
func (row *Row) setOptions(r *request) {
	for _, o := range options {
		o.store(row, r)
		if o.isGiven(r) {
			row.Given = append(row.Given, o.flag)
		}
	}
	if r.OwnName {
		row.Given = append(row.Given, givenName)
	}
}

// requestedRow returns a row that has only the options of a request.
func requestedRow(r *request) *Row {
	row := new(Row)
	row.setOptions(r)
	return row
}

func (row *Row) wasGiven(flag string) bool { return slices.Contains(row.Given, flag) }

// chosenFlags returns the option's flags, unless heddle has allocated its value.
func (o option) chosenFlags(row *Row) []string {
	if o.allocated && !row.wasGiven(o.flag) {
		return nil
	}
	return o.flags(row)
}

// droppedFlags returns the flags that an endpoint had before request r and lacks after it. It omits
// a setting to which r gives a new value.
func droppedFlags(r *request, before, after *Row) (dropped []string) {
	for _, o := range options {
		replaced := !o.list && !o.allocated && o.isGiven(r)
		if !replaced {
			dropped = append(dropped, missingFlags(o.chosenFlags(before), o.flags(after))...)
		}
	}
	return dropped
}

// commandLine returns the command line for the options of a row that match.
func commandLine(row *Row, match func(option) bool) string {
	var all []string
	for _, o := range options {
		if match(o) {
			all = append(all, o.flags(row)...)
		}
	}
	return strings.Join(all, " ")
}
