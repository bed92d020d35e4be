// Package portspec parses the ports in flags and in the files of `heddle apply`. Each parser takes
// the name of the flag or key, for error messages.
package portspec

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Port syntax, as shown in help and error messages.
const (
	servicePortForm = "[NAME:]PORT[:TARGET][" + overlay.ProtocolForm + "]"
	publishForm     = "[IP:]PORT[-PORT]:TARGET[-TARGET][" + overlay.ProtocolForm + "]"
	publishLongForm = "published=8080,target=80,protocol=tcp,mode=ingress|local,host_ip=192.0.2.1"
	protoPortForm   = "PORT[-PORT][" + overlay.ProtocolForm + "]"
)

// portRange is an inclusive range of ports.
type portRange struct{ first, last uint16 }

// count returns the size of the range as the API encodes it, with 0 for a single port.
func (r portRange) count() uint16 {
	if r.last == r.first {
		return 0
	}
	return r.last - r.first + 1
}

// portArg is the value of a port flag, with the flag's name and syntax for error messages.
type portArg struct{ option, text, form string }

func (a portArg) errorf(format string, args ...any) error {
	return overlay.Errorf(overlay.Invalid, "invalid %s %q: "+format,
		append([]any{a.option, a.text}, args...)...)
}

func (a portArg) port(text string) (uint16, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	switch {
	case err == nil && n > 0:
		return uint16(n), nil
	case isDigits(text):
		return 0, a.errorf("port %s is out of range; use 1 to 65535", text)
	}
	return 0, a.errorf("%q is not a port; expected %s", text, a.form)
}

func isDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

func (a portArg) ports(text string) (r portRange, err error) {
	first, last, isRange := strings.Cut(text, "-")
	if r.first, err = a.port(first); err != nil {
		return r, err
	}
	r.last = r.first
	if isRange {
		if r.last, err = a.port(last); err != nil {
			return r, err
		}
	}

	if r.last < r.first {
		return r, a.errorf("range %s is reversed; use %d-%d", text, r.last, r.first)
	}
	return r, nil
}

// cutProtocol splits the protocol off the end of text. The default is tcp.
func (a portArg) cutProtocol(text string) (rest, proto string, err error) {
	rest, proto, given := strings.Cut(text, "/")
	if !given {
		return rest, "tcp", nil
	}
	proto, err = a.protocol(proto)
	return rest, proto, err
}

func (a portArg) protocol(text string) (string, error) {
	if p := strings.ToLower(text); slices.Contains(overlay.Protocols, p) {
		return p, nil
	}
	return "", a.errorf("unsupported protocol %q; use tcp, udp or sctp", text)
}

// Port parses a port number.
func Port(option, text string) (uint16, error) {
	return portArg{option: option, text: text, form: "80"}.port(text)
}

// ServicePort parses a --port value. The first field is a name only if it contains a letter.
func ServicePort(option, text string) (p overlay.ServicePort, err error) {
	arg := portArg{option: option, text: text, form: servicePortForm}
	rest, proto, err := arg.cutProtocol(text)
	if err != nil {
		return p, err
	}
	p.Proto = proto

	parts := strings.Split(rest, ":")
	hasName := len(parts) == 3 || (len(parts) == 2 && hasLetter(parts[0]))
	if hasName {
		p.Name, parts = parts[0], parts[1:]
		if !hasLetter(p.Name) {
			return p, arg.errorf("the name %q must contain a letter, as in web:80:8080", p.Name)
		}
		if err := overlay.ValidateName("port", p.Name); err != nil {
			return p, err
		}
	}

	if len(parts) > 2 {
		return p, arg.errorf("too many fields; expected %s", arg.form)
	}
	if p.Port, err = arg.port(parts[0]); err != nil {
		return p, err
	}
	p.Target, err = arg.port(parts[len(parts)-1])
	return p, err
}

func hasLetter(s string) bool {
	return strings.ContainsFunc(s, func(r rune) bool { return ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') })
}

// ProtoPort parses a port or port range with an optional protocol.
func ProtoPort(option, text string) (p overlay.ProtoPort, err error) {
	arg := portArg{option: option, text: text, form: protoPortForm}
	rest, proto, err := arg.cutProtocol(text)
	if err != nil {
		return p, err
	}
	r, err := arg.ports(rest)
	return overlay.ProtoPort{Proto: proto, Port: r.first, Count: r.count()}, err
}

// WorkloadPublish parses a workload's --publish value, in Docker's short syntax.
func WorkloadPublish(option, text string) (overlay.Publish, error) {
	return portArg{option: option, text: text, form: publishForm}.publish("")
}

// ServicePublish parses a service's --publish value, in Docker's short syntax (ingress mode)
// or its long syntax.
func ServicePublish(option, text string) ([]overlay.Publish, error) {
	if strings.Contains(text, "=") {
		p, err := portArg{option: option, text: text, form: publishLongForm}.publishLong()
		return []overlay.Publish{p}, err
	}

	var all []overlay.Publish
	for part := range strings.SplitSeq(text, ",") {
		p, err := portArg{option: option, text: strings.TrimSpace(part), form: publishForm}.publish(overlay.PublishIngress)
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

// publish parses the short syntax.
func (a portArg) publish(mode overlay.PublishMode) (p overlay.Publish, err error) {
	rest, proto, err := a.cutProtocol(a.text)
	if err != nil {
		return p, err
	}
	p.Proto, p.Mode = proto, mode

	host, rest, hasAddr := a.cutHost(rest)
	published, target, hasTarget := strings.Cut(rest, ":")
	switch {
	case strings.Contains(target, ":"):
		return p, a.errorf("too many colons; expected %s, with an IPv6 address in brackets",
			a.form)
	case hasAddr:
		if p.Addr, err = a.addr(host); err != nil {
			return p, err
		}
		if !hasTarget {
			return p, a.errorf("missing the workload port after the address; expected %s", a.form)
		}
	case !hasTarget:
		published, target = "", published
	case published == "":
		return p, a.errorf("%q is not a port; expected %s", published, a.form)
	}
	return a.withPorts(p, published, target)
}

// cutHost splits a host address off the front of text: a bracketed address, or the first of three
// fields.
func (a portArg) cutHost(text string) (host, rest string, found bool) {
	if inner, open := strings.CutPrefix(text, "["); open {
		if host, rest, found = strings.Cut(inner, "]:"); found {
			return host, rest, true
		}
	}
	if strings.Count(text, ":") == 2 {
		host, rest, _ = strings.Cut(text, ":")
		return host, rest, true
	}
	return "", text, false
}

// addr parses a host address. As in Docker, an empty one means all addresses.
func (a portArg) addr(text string) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	addr, err := overlay.ParseAddr(a.option, text)
	if err != nil {
		return addr, a.errorf("%q is not an IP address; expected %s", text, a.form)
	}
	return addr, nil
}

var publishLongKeys = []string{"published", "target", "protocol", "mode", "host_ip"}

// publishLong parses the long syntax.
func (a portArg) publishLong() (p overlay.Publish, err error) {
	values := map[string]string{}
	for field := range strings.SplitSeq(a.text, ",") {
		key, value, _ := strings.Cut(field, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		value = strings.TrimSpace(value)
		switch {
		case !slices.Contains(publishLongKeys, key):
			return p, a.errorf("unknown key %q; expected %s", key, a.form)
		case values[key] != "":
			return p, a.errorf("%s is given twice", key)
		case value == "":
			return p, a.errorf("%s has no value; expected %s", key, a.form)
		}
		values[key] = value
	}

	if p, err = a.longOptions(values); err != nil {
		return p, err
	}
	if values["target"] == "" {
		return p, a.errorf("missing target; add the port that the workloads listen on, such as target=80")
	}
	return a.withPorts(p, values["published"], values["target"])
}

// longOptions parses the fields of the long syntax other than the ports.
func (a portArg) longOptions(values map[string]string) (p overlay.Publish, err error) {
	p.Proto = "tcp"
	if v := values["protocol"]; v != "" {
		if p.Proto, err = a.protocol(v); err != nil {
			return p, err
		}
	}

	switch v := values["mode"]; v {
	case "", "ingress":
		p.Mode = overlay.PublishIngress
	case "local", "host": // Docker calls it host
		p.Mode = overlay.PublishLocal
	default:
		return p, a.errorf("unknown mode %q; use mode=ingress or mode=local", v)
	}

	if v := values["host_ip"]; v != "" {
		p.Addr, err = a.addr(v)
	}
	return p, err
}

// withPorts adds the ports to p. If published is empty, the daemon picks free ports.
func (a portArg) withPorts(p overlay.Publish, published, target string) (overlay.Publish, error) {
	to, err := a.ports(target)
	if err != nil {
		return p, err
	}
	p.Target, p.Count = to.first, to.count()

	switch published {
	case "":
		return p, nil
	case "0":
		return p, a.errorf("cannot publish port 0; omit it to get a free port")
	}

	from, err := a.ports(published)
	if err == nil && from.count() != to.count() {
		err = a.errorf("ranges %s and %s must be the same size, but have %d and %d ports",
			published, target, max(1, from.count()), max(1, to.count()))
	}
	p.Port = from.first
	return p, err
}
