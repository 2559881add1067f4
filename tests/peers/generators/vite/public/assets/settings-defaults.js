export default { currency: 'EUR' }
