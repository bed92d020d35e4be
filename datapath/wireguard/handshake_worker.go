package wireguard

import "runtime"

// keepOneHandshakeWorker is wireguard-go's verbose logger. It logs nothing, and ends each handshake
// worker but the first as it starts.
//
// wireguard-go runs a worker for each CPU, and does not lock a peer between the steps of a handshake.
// When initiations cross, two workers can mix the peer's initiation and its response into a session
// that is reported as established but loses packets. It has no setting for the number of workers.
func keepOneHandshakeWorker(format string, args ...any) {
	if format == "Routine: handshake worker %d - started" && args[0] != 1 {
		runtime.Goexit() // the worker has already deferred its cleanup
	}
}
