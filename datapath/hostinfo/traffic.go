package hostinfo

import (
	"bytes"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
)

// LinkTraffic returns the counters of every link in a namespace, by name.
func (h *Host) LinkTraffic(ns datapath.NS) (map[string]datapath.LinkTraffic, error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Traffic()
}

// ReceivedPackets returns how many packets each link of a namespace has received, by name.
func (h *Host) ReceivedPackets(ns datapath.NS) (map[string]uint64, error) {
	var text []byte
	err := h.resolver.Visit(ns, func() (err error) {
		text, err = appendProcNet(nil, "dev")
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to read the link counters of namespace %s: %w", ns, err)
	}

	packets := map[string]uint64{}
	for line := range bytes.Lines(text) {
		name, values, _ := bytes.Cut(line, []byte(":"))
		if fields := bytes.Fields(values); len(fields) > 1 {
			packets[string(bytes.TrimSpace(name))] = parseCounter(fields[1])
		}
	}
	return packets, nil
}
