export default 'The cart is empty'
