module checker

go 1.27

// Porcupine (MIT) decides whether a history is linearizable.
require github.com/anishathalye/porcupine v1.3.1
