import './style.css'

const { document, location } = globalThis
const output = document.querySelector('output')
output.textContent = `route ${location.pathname}${location.search}`
document.querySelector('button').addEventListener('click', async () => {
  output.textContent = (await import('./cart.js')).default
})
