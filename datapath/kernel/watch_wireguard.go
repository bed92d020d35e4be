package kernel

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard"
	"github.com/heddle-net/heddle/internal/wake"
)

// wireGuardPollInterval is how often WireGuard devices are polled. Changes to their keys and peers
// cause no notifications. The exit of a userspace process does, because it deletes the device.
const wireGuardPollInterval = 10 * time.Second

// startPollingWireGuard starts polling the namespace's WireGuard devices, if it has any. w.mu must
// be held.
func (w *watcher) startPollingWireGuard() {
	if !w.polling && len(w.wireGuardDevices()) > 0 {
		w.polling = true
		w.readers.Go(w.pollWireGuard)
	}
}

// wireGuardDevices returns the names of the WireGuard devices. w.mu must be held.
func (w *watcher) wireGuardDevices() (names []string) {
	for _, l := range w.links {
		if l.Kind == string(datapath.WireGuard) {
			names = append(names, l.Name)
		}
	}
	return names
}

// pollWireGuard reports the state of the WireGuard devices for as long as there are any. It reports
// unchanged state too, because only the reconciler knows what it has repaired since.
func (w *watcher) pollWireGuard() {
	var client *wireguard.Client
	defer func() { client.Close() }()

	for {
		w.mu.Lock()
		names := w.wireGuardDevices()
		w.polling = len(names) > 0
		w.mu.Unlock()
		if len(names) == 0 {
			return
		}

		if client == nil {
			client, _ = wireguard.Dial(w.file, w.wireGuardCommand) // on failure, the next poll tries again
		}
		if client != nil {
			w.reportWireGuard(client, names)
		}

		select {
		case <-wake.Tick(w.queue.wireGuardPoll):
		case <-w.closed:
			return
		}
	}
}

// reportWireGuard queues an event with the state of each device.
func (w *watcher) reportWireGuard(client *wireguard.Client, names []string) {
	var events []datapath.Event
	for _, name := range names {
		event := datapath.WGEvent{Link: datapath.LinkKey{NS: w.ns, Name: name}}
		if device, err := client.Device(name); err == nil {
			event.WireGuard, event.Peers = wireguard.ParseDevice(w.ns, device)
		}
		events = append(events, event)
	}
	w.queue.add(events, false)
}
