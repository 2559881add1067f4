globalThis.addEventListener('install', () => globalThis.skipWaiting())
